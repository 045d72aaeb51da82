#!/usr/bin/env bash
# Measures the weights of the pallets' calls and writes them to runtime/src/weights/.
#
#   scripts/benchmark.sh [PALLET ...]    measure these pallets, such as pallet_reputation [default: all]
#   scripts/benchmark.sh --check [...]   only run each benchmark a few times, without writing weights
#   scripts/benchmark.sh --compile       only check that the benchmarks compile
#
# The runtime is built with the feature `runtime-benchmarks` in a separate target directory, so that
# no node uses this wasm. scripts/bencher runs it, built in release with the versions of Cargo.lock.
# For the weights of a production chain, use a machine like those of the validators, without other
# load.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
. scripts/lib.sh

usage() {
    sed -n '2,6s/^# \{0,1\}//p' "${BASH_SOURCE[0]}"
}

check=no
pallets=()
while [ $# -gt 0 ]; do
    case "$1" in
        --check) check=yes ;;
        --compile) check=compile ;;
        -h | --help)
            usage
            exit
            ;;
        -*) die "unknown argument $1" "$(usage)" ;;
        *) pallets+=("$1") ;;
    esac
    shift
done

# The pallets with benchmarks, from the runtime's list.
known=$(grep -o '\[pallet_[a-z_]*' runtime/src/benchmarks.rs | tr -d '[')
# shellcheck disable=SC2206 # a list of words
[ ${#pallets[@]} -gt 0 ] || pallets=($known)
for pallet in "${pallets[@]}"; do
    grep -qx "$pallet" <<<"$known" ||
        die "no benchmarks for $pallet" "Available: $(tr '\n' ' ' <<<"$known")"
done

scripts/setup.sh --build
nsn_env

if [ $check = compile ]; then
    step "compiling the runtime with its benchmarks (cold: about 3 minutes on 2 cores)"
    exec env -u RUSTC_WORKSPACE_WRAPPER RUSTFLAGS=--cfg=substrate_runtime \
        cargo check --locked -p nsn-runtime --no-default-features --features runtime-benchmarks --target wasm32v1-none
fi

# Built outside the checkout, since its lock file is derived from that of the workspace.
bencher="$NSN_CACHE/bencher"
mkdir -p "$bencher"
# -p keeps the modification times, which avoids a rebuild.
cp -Rp scripts/bencher/. "$bencher/"
if ! cmp -s Cargo.lock "$bencher/workspace.lock"; then
    cp Cargo.lock "$bencher/Cargo.lock"
    cp Cargo.lock "$bencher/workspace.lock"
fi
# The workspace's replacement of this crate, which takes 13 core-minutes to compile.
patch="patch.crates-io.wasm-opt.path='$PWD/scripts/wasm-opt'"
step "building the runtime with its benchmarks (cold: about 4 minutes on 2 cores, warm: one)"
NSN_RUNTIME="$PWD/runtime/Cargo.toml" CARGO_TARGET_DIR="$NSN_CACHE/benchmark" \
    cargo build --config "$patch" --manifest-path "$bencher/Cargo.toml" -p nsn-benchmark-wasm >&2
wasm="$NSN_CACHE/benchmark/debug/wbuild/nsn-runtime/nsn_runtime.wasm"
step "building the benchmark command in release (cold: about 25 minutes on 2 cores, warm: seconds)"
# SKIP_WASM_BUILD: a dependency of the command would build a wasm of its own, which is not used
# here.
SKIP_WASM_BUILD=1 cargo build --config "$patch" --release --manifest-path "$bencher/Cargo.toml" -p nsn-bencher >&2

if [ $check = yes ]; then
    runs=(--steps 2 --repeat 1 --min-duration 0)
else
    runs=(--steps 50 --repeat 20)
    mkdir -p runtime/src/weights
fi
for pallet in "${pallets[@]}"; do
    step "measuring $pallet (up to ten minutes)"
    writes=()
    [ $check = yes ] ||
        writes=(--template scripts/weights.hbs --output "runtime/src/weights/$pallet.rs")
    "$CARGO_TARGET_DIR/release/nsn-bencher" --runtime "$wasm" --genesis-builder runtime \
        --pallet "$pallet" --extrinsic '*' "${runs[@]}" --no-storage-info --no-median-slopes \
        "${writes[@]}" >&2
done
[ $check = yes ] || cargo fmt -p nsn-runtime
say "done: ${pallets[*]}"
