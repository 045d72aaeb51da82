#!/usr/bin/env bash
# Runs the fault test of the overlay (docs/design/overlay-faults.md). It needs root, and four minutes for each seed.
#
#   scripts/overlay-faults.sh            one new seed
#   scripts/overlay-faults.sh --new N    N new seeds
#   scripts/overlay-faults.sh SEED...    these seeds
#
# One seed runs on each core, or NSN_PARALLEL at a time. The test is optimised, since 40 nodes would otherwise
# need more than two cores; its first build takes a quarter of an hour.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
. scripts/lib.sh

[ $# -gt 0 ] || set -- --new 1
[[ "$*" =~ ^(--new\ [1-9][0-9]*|[0-9][0-9\ ]*)$ ]] ||
    die "wrong arguments: $*" "Usage: scripts/overlay-faults.sh [--new N | SEED...]"
seeds=("$@")
[ "$1" != --new ] || mapfile -t seeds < <(shuf --input-range 1-1000000000 --head-count "$2")

scripts/setup.sh --build --nat
nsn_env
# With the features of the whole workspace, it shares the build of the benchmarks.
program=$(cargo build --release --locked --workspace --test faults --message-format json-render-diagnostics |
    jq -r 'select(.target.name == "faults") | .executable // empty')
ulimit -n "$(ulimit -Hn)"

# Runs the seed $2 with the program $1. Prints its result, or after a failure all of its output.
run_seed() {
    local output
    if output=$(NSN_SEED=$2 "$1" --ignored --nocapture --exact overlay_recovers_within_a_minute 2>&1); then
        grep -o "seed $2: .*" <<<"$output"
    else
        printf 'FAILED: seed %s\n%s\n' "$2" "$output"
        return 1
    fi
}
export -f run_seed

printf '%s\n' "${seeds[@]}" | xargs -n 1 -P "${NSN_PARALLEL:-$(nproc)}" bash -c 'run_seed "$@"' - "$program" ||
    die "a seed has failed" "scripts/overlay-faults.sh SEED repeats its faults."
step "all ${#seeds[@]} seeds keep the invariants"
