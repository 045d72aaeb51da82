#!/usr/bin/env bash
# Measures video and gossip over long, lossy and slow lines, with real nodes beside nginx. Prints one JSON object for each result.
#
#   scripts/lines.sh [CASE ...] [--runs N] [--parallel N] [--quick] [--check] [--keep FOLDER]
#
#   CASE           a name or its beginning, such as film.100ms; --list prints the names [default: all but faults and versus]
#   --runs N       runs of each case, each with new nodes; a result is their median [default: 3; dip 5; scenarios 1]
#   --parallel N   runs at a time; each takes up to one core [default: 1]
#   --quick        one run (film.jitter 3), and one minute of the live stream instead of ten
#   --check        fail if a target is missed
#   --keep FOLDER  copy the logs, metrics and screenshots there
#
# The cases `faults` are the fault test, docs/design/faults.md. `faults.new` runs ten new seeds, `faults.seed.N` one,
# and `faults.plan.SCHEDULE` the given faults. The cases `versus` are parts of `scripts/bench.sh versus`.
#
# NSN_NODE and NSN_LINE select the programs nsn-node and nsn-line instead of building them. The other load tools are
# expected beside nsn-line. The case `released` needs the folder that scripts/released.sh prints in NSN_RELEASED.
# Needs root and Linux; elsewhere it is skipped, or fails if NSN_REQUIRE_NATLAB=1. The lab has no connection to other
# networks. docs/design/lines.md describes it.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
. scripts/lib.sh
PATH="$PATH:/usr/sbin:/sbin"
export PYTHONDONTWRITEBYTECODE=1 PYTHONPATH=$PWD/scripts

case "${1:-}" in
    -h | --help) exec sed -n '2,/^set /s/^# \{0,1\}//p' scripts/lines.sh ;;
    --list) exec python3 scripts/lines/main.py line --list ;;
esac
cases=$(python3 scripts/lines/main.py line --list "$@")

# When the first process ends, the kernel removes all others, and the lab's networks with them.
isolated=(unshare --net --mount --pid --fork --kill-child --mount-proc)
if [ ! -c /dev/net/tun ] || ! "${isolated[@]}" true 2>/dev/null; then
    reason="the lab of lines needs root, network namespaces and /dev/net/tun"
    [ "${NSN_REQUIRE_NATLAB:-}" != 1 ] || die "$reason" "NSN_REQUIRE_NATLAB=1 makes this an error."
    say "SKIPPED: $reason"
    exit 0
fi

# The fault test needs no line and no player, and its short case no false clock.
lines=$(grep -v '^faults' <<<"$cases" || true)
if [ "$cases" = faults.short ]; then
    scripts/setup.sh --nat >&2
else
    scripts/setup.sh --natlab ${lines:+--web} >&2
fi
[[ $cases != *upgrade* ]] || scripts/setup.sh --chromium --npm >&2
[[ $cases != *founding* ]] || scripts/setup.sh --monitoring >&2
[[ ! ${cases/link.rules/} =~ link|founding ]] || (cd relay/web && npm_packages && node build.js) >&2
nsn_env
if [[ -z ${NSN_NODE:-} || ($lines && -z ${NSN_LINE:-}) ]]; then
    announce_build "nsn-node and nsn-line"
    cargo build --workspace --all-targets --locked
fi
export NSN_NODE=${NSN_NODE:-$CARGO_TARGET_DIR/debug/nsn-node} NSN_LINE=${NSN_LINE:-$CARGO_TARGET_DIR/debug/nsn-line}
ulimit -n "$(ulimit -Hn)"

folder=$(mktemp -d)
TMPDIR=$folder "${isolated[@]}" python3 scripts/lines/main.py line "$@" &
lab=$!
trap 'kill -KILL "$lab" 2>/dev/null && sleep 1; rm -rf "$folder"' EXIT
wait "$lab"
