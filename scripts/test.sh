#!/usr/bin/env bash
# Installs what the tests need, builds them, and runs those that have changed since they last passed on this machine.
# There are three levels. A step that lacks a right, such as that to create namespaces, is skipped and named.
#
#   scripts/test.sh              the Rust tests, and one short pass through each thing that a user does
#   scripts/test.sh --full       also time limits, faults, all kinds of NAT, players, the package, alerts and upgrades
#   scripts/test.sh --long [H]   the release test, as root: everything again, also the tests marked as ignored, and a
#                                soak test of H hours [1]; less than 1 also shortens the live delay and the rent
#
#   ... --only STEP              only this step, even if it has passed before; can be repeated
#   ... --fast                   without NATs, live streams, zombienet, package, alerts, upgrade and linters
#   scripts/test.sh --changed    the quick Rust tests of what has changed, in less than a minute
#   scripts/test.sh -E 'EXPR'    the Rust tests that match a nextest expression, such as test(100_mb)
#
# NSN_TEST_PROGRAM names another nsn-node to test, such as that of a release. docs/design/testing.md has the steps.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
. scripts/lib.sh

usage="Usage: scripts/test.sh [--full | --long [HOURS] | --changed] [--fast] [--only STEP]..., or -E EXPRESSION"
case "${1:-}" in
    "" | --full | --long | --fast | --changed | --only | -E) ;;
    -h | --help)
        sed -n '2,/^set /s/^# \{0,1\}//p' scripts/test.sh
        exit
        ;;
    *) die "unknown argument $1" "$usage" ;;
esac

scripts/setup.sh
nsn_env
# The other scripts use this program instead of building one.
export NSN_NODE="${NSN_TEST_PROGRAM:-$CARGO_TARGET_DIR/debug/nsn-node}"
# Tests open thousands of sockets, and most systems allow a user 1,024 at first.
ulimit -n "$(ulimit -Hn)"

if [ "${1:-}" = -E ]; then
    exec cargo nextest run --workspace --locked --no-fail-fast -E "${2:?"-E wants an expression"}"
fi
python3 -c 'import sys; sys.exit(sys.version_info < (3, 11))' ||
    die "the tests need Python 3.11 or later, and this is $(python3 --version)" "Debian 12 and Ubuntu 24.04 have it."
# Decoders of received bytes are fuzzed with a million inputs of each kind.
export NSN_FUZZ_CASES="${NSN_FUZZ_CASES:-1000000}"
exec python3 -B scripts/steps.py "$@"
