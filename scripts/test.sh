#!/usr/bin/env bash
# Runs the tests that have changed since they last passed on this machine: Rust tests, with real nsn-node
# processes among them, then browsers, client libraries, nodes behind NATs, a zombienet network, the
# package on a fresh Debian, alerts, and the upgrade of released chains.
#
#   scripts/test.sh              all; what needs root and Linux is skipped otherwise
#   scripts/test.sh --fast       without NATs, zombienet, package, alerts and upgrade
#   scripts/test.sh --changed    the quick Rust tests of what has changed, in less than a minute
#   scripts/test.sh --long [H]   the release test: everything again, also the tests marked as ignored, and a
#                                soak test of H hours [1]; less than 1 also shortens the live delay and the rent
#   ... --only STEP              only this step, even if it has passed before; can be repeated
#   scripts/test.sh -E 'EXPR'    the Rust tests that match a nextest expression, such as test(100_mb)
#
# NSN_TEST_PROGRAM names another nsn-node to test, such as that of a release. docs/design/testing.md has the steps.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
. scripts/lib.sh

usage="Usage: scripts/test.sh [--fast | --changed | --long [HOURS]] [--only STEP]..., or -E EXPRESSION"
programs=()
case "${1:-}" in
    --fast | --changed | -E) ;;
    "" | --only | --long) [ "$(id -u)" != 0 ] || programs=(--natlab --web --monitoring --package --zombienet --lint) ;;
    -h | --help)
        sed -n '2,/^set /s/^# \{0,1\}//p' scripts/test.sh
        exit
        ;;
    *) die "unknown argument $1" "$usage" ;;
esac
if [ "${1:-}" = --long ]; then
    [ "$(id -u)" = 0 ] || die "the release test needs root" "It runs the NAT lab and installs the package."
    programs+=(--browsers)
    # Nothing may be skipped.
    export NSN_REQUIRE_NATLAB=1 NSN_REQUIRE_WEB=1
fi
# Some tests run real STUN and TURN servers, players and proxies. Without these programs, they are skipped.
scripts/setup.sh ${programs[@]+"${programs[@]}"}
nsn_env

[[ "${1:-}" =~ ^(--changed|-E)$ ]] || scripts/check.sh
step "building node and tests (cold: about 30 minutes on 2 cores)"
# All targets, since steps also run programs that belong to no test, such as nsn-line.
cargo build --workspace --all-targets --locked
# The other scripts use this program instead of building one.
export NSN_NODE="${NSN_TEST_PROGRAM:-$CARGO_TARGET_DIR/debug/nsn-node}"

if [ "${1:-}" = -E ]; then
    exec cargo nextest run --workspace --locked --no-fail-fast -E "${2:?"-E wants an expression"}"
fi
# Decoders of received bytes are fuzzed with a million inputs of each kind.
export NSN_FUZZ_CASES="${NSN_FUZZ_CASES:-1000000}"
exec scripts/steps.py "$@"
