#!/usr/bin/env bash
# Runs real nodes in network namespaces, and prints one JSON object for each result.
#
#   scripts/lab.sh GROUP [CASE ...] [OPTIONS]
#
#   line           long, lossy and slow lines, operating, and the fault test: docs/design/lines.md and faults.md
#   nat            NATs, routers, filters and names: scripts/lab/nat/README.md
#   scale          a model of a spinning disk, and many viewers: docs/design/scale.md
#
#   CASE           a name or its beginning, such as film.100ms [default: all that a release test runs at once]
#   --list         print the names of the cases
#   --runs N       runs of each case, each with new nodes; a result is their median [default: 1; measurements of lines 3]
#   --parallel N   runs at a time; each takes up to one core [default: 1]
#   --quick        fewer runs, and smaller or shorter ones
#   --check        fail if a target is missed, or a miss of scripts/lab/misses.txt has got worse
#   --keep FOLDER  copy the logs, metrics and screenshots there
#   --trace        with --keep, also list each measured access of the model disk, and what is stored at its place
#
# `line faults.new` runs ten new seeds, `faults.seed.N` one, and `faults.plan.SCHEDULE` the given faults.
#
# NSN_NODE and NSN_LINE select the programs nsn-node and nsn-line instead of building them. The other load tools are
# expected beside nsn-line. Cases with `released` need the folder that scripts/released.sh prints in NSN_RELEASED.
# NSN_CGROUP is the control group below which `scale small_machine` makes its own.
# Needs root; elsewhere it is skipped, or fails if NSN_REQUIRE_NATLAB=1. The lab has no connection to other networks.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
. scripts/lib.sh
PATH="$PATH:/usr/sbin:/sbin"
export PYTHONDONTWRITEBYTECODE=1 PYTHONPATH=$PWD/scripts

[[ ! " ${*:--h} " =~ \ (-h|--help)\  ]] || exec sed -n '2,/^set /s/^# \{0,1\}//p' scripts/lab.sh
[[ " $* " != *" --list "* ]] || exec python3 scripts/lab/main.py "$@"
group=$1
cases=$(python3 scripts/lab/main.py "$@" --list | sed "s/^/$group./")

# When the first process ends, the kernel removes all others, and the lab's networks and mounts with them.
isolated=(setsid unshare --net --mount --pid --fork --kill-child --mount-proc)
devices=(/dev/net/tun)
[ "$group" != scale ] || devices=(/dev/fuse /dev/loop-control)
if ! stat "${devices[@]}" &>/dev/null || ! "${isolated[@]:1}" true 2>/dev/null; then
    reason="the lab needs root, namespaces and ${devices[*]}"
    [ "${NSN_REQUIRE_NATLAB:-}" != 1 ] || die "$reason" "NSN_REQUIRE_NATLAB=1 makes this an error."
    say "SKIPPED: $reason"
    exit 0
fi

# The cases of the default level of scripts/test.sh need no line, no load tool and few servers.
heavy=$(grep -vxE 'line.faults.short|nat.(short|names.dnsaddr|filters.handshake_only)' <<<"$cases" || true)
needs=(--nat)
[ -z "$heavy" ] || needs=(--natlab)
[ "$group" != scale ] || needs=(--scale)
[[ $group != line ]] || ! grep -qv '^line.faults' <<<"$cases" || needs+=(--web)
[[ $cases != *upgrade* ]] || needs+=(--chromium --npm)
[[ $cases != *founding* ]] || needs+=(--monitoring)
scripts/setup.sh "${needs[@]}" >&2
[[ ! ${cases/line.link.rules/} =~ line\.(link|founding) ]] || (cd relay/web && npm_packages && node build.js) >&2

nsn_env
NSN_LINE=$(realpath -m "${NSN_LINE:-$CARGO_TARGET_DIR/debug/nsn-line}")
if [[ -z ${NSN_NODE:-} || ($heavy && ! -x $NSN_LINE) ]]; then
    announce_build "nsn-node and the load tools"
    cargo build --workspace --all-targets --locked
fi
NSN_NODE=$(realpath "${NSN_NODE:-$CARGO_TARGET_DIR/debug/nsn-node}")
export NSN_NODE NSN_LINE
ulimit -n "$(ulimit -Hn)"

# Ends the lab's first process. That of `scale` unmounts the model disks while their servers still answer.
clean_up() {
    trap '' INT TERM
    local first signal=KILL
    [ "$group" != scale ] || signal=TERM
    first=$(pgrep --parent "$lab") && kill -s "$signal" "$first"
    wait "$lab" || true
    rm -rf "$folder"
}

# /tmp is often in memory. A session of its own keeps Ctrl-C from the model disks.
folder=$(mktemp -d -p "${TMPDIR:-/var/tmp}")
TMPDIR=$folder "${isolated[@]}" python3 scripts/lab/main.py "$@" &
lab=$!
trap clean_up EXIT
wait "$lab"
