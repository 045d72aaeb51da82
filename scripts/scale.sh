#!/usr/bin/env bash
# Measures a large server: real nodes on a model of a spinning disk, and with many viewers. Prints one JSON object for
# each result.
#
#   scripts/scale.sh [CASE ...] [--quick] [--check] [--keep FOLDER] [--trace]
#
#   CASE           a name or its beginning, such as read.origin; --list prints the names [default: all]
#   --quick        smaller films, stores and crowds
#   --check        fail if a target is missed
#   --keep FOLDER  copy the logs and metrics there
#   --trace        with --keep, also list each measured access of the model disk, and what is stored at its place
#
# NSN_NODE and NSN_LOAD select the programs nsn-node and nsn-load instead of building them, and NSN_CGROUP the control
# group below which the case small_machine makes its own. Needs root and Linux with FUSE and loop devices. The lab
# has no connection to other networks. docs/design/scale.md describes the method.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
. scripts/lib.sh
PATH="$PATH:/usr/sbin:/sbin"
export PYTHONDONTWRITEBYTECODE=1 PYTHONPATH=$PWD/scripts

case "${1:-}" in
    -h | --help) exec sed -n '2,/^set /s/^# \{0,1\}//p' scripts/scale.sh ;;
    --list) exec python3 scripts/lines/main.py scale "$@" ;;
esac
python3 scripts/lines/main.py scale --list "$@" >/dev/null

# When the first process ends, the kernel removes all others, and the lab's networks and mounts with them.
isolated=(unshare --net --mount --pid --fork --kill-child --mount-proc)
if [ ! -c /dev/fuse ] || [ ! -c /dev/loop-control ] || ! "${isolated[@]}" true 2>/dev/null; then
    die "these benchmarks need root, namespaces, /dev/fuse and /dev/loop-control"
fi

scripts/setup.sh --scale >&2
nsn_env
if [ -z "${NSN_NODE:-}" ]; then
    announce_build nsn-node
    cargo build --workspace --all-targets --locked
fi
NSN_NODE=$(realpath "${NSN_NODE:-$CARGO_TARGET_DIR/debug/nsn-node}")
NSN_LOAD=$(realpath -m "${NSN_LOAD:-$CARGO_TARGET_DIR/debug/nsn-load}")
export NSN_NODE NSN_LOAD
ulimit -n "$(ulimit -Hn)"

# Ends the lab's first process, which unmounts the model disks while their servers still answer.
clean_up() {
    trap '' INT TERM
    local first
    first=$(pgrep --parent "$lab") && kill "$first"
    wait "$lab" || true
    rm -rf "$folder"
}

# /tmp is often in memory. A session of its own keeps Ctrl-C from the model disks.
folder=$(mktemp -d -p "${TMPDIR:-/var/tmp}")
TMPDIR=$folder setsid "${isolated[@]}" python3 scripts/lines/main.py scale "$@" &
lab=$!
trap clean_up EXIT
wait "$lab"
