#!/usr/bin/env bash
# Builds a runtime to upgrade a chain with, or rehearses the upgrade.
#
#   scripts/runtime.sh [FILE]              write the wasm to FILE [nsn-runtime-VERSION.wasm] and print its hash
#   scripts/runtime.sh --rehearse [STATE]  run the migrations, and check the state before and after them.
#                                          STATE is the output of `nsn-node export-state` [those of all
#                                          released versions]
#
# The same source and the same Rust give the same file on any machine, so anyone can check the hash that
# root authorises.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
. scripts/lib.sh

# Builds the wasm with the features $1 and the profile $2, and prints its path. Nodes contain one that
# substrate-wasm-builder made in a workspace of its own, where the path of the checkout becomes part of all
# symbols.
wasm() {
    local hash= flags
    # Only for chains: a new hash compiles everything again.
    [ "$2" != production ] || hash=$(cat runtime/metadata-hash)
    flags=(
        # As substrate-wasm-builder sets them.
        -Clink-arg=--export-table -Clink-arg=--export=__heap_base -Clink-arg=--import-memory
        --cfg=substrate_runtime
        # Panics name source files.
        "--remap-path-prefix=$PWD=/nsn" "--remap-path-prefix=${CARGO_HOME:-$HOME/.cargo}=/cargo"
        "$(remap_rust_sources)"
        # Makes Cargo compile the crate that reads the hash again when the hash changes.
        "--cfg=metadata_hash_$hash"
    )
    # CI compiles with Clippy, which optimises less. The low priority leaves the cores to the nodes of other tests.
    nice -n 19 env -u RUSTC_WORKSPACE_WRAPPER CARGO_ENCODED_RUSTFLAGS="$(IFS=$'\x1f' && echo "${flags[*]}")" \
        ${hash:+RUNTIME_METADATA_HASH="$hash"} \
        cargo rustc --locked -p nsn-runtime --lib --crate-type cdylib --no-default-features \
        --features "$1" --target wasm32v1-none --profile "$2" >&2
    echo "$CARGO_TARGET_DIR/wasm32v1-none/$2/nsn_runtime.wasm"
}

rehearse() {
    local state=$1 node="${NSN_NODE:-}" built data version
    if [ -z "$node" ]; then
        announce_build nsn-node
        cargo build --locked -p nsn-node >&2
        node="$CARGO_TARGET_DIR/debug/nsn-node"
    fi
    step "building the runtime with its checks (cold: about 4 minutes on 2 cores)"
    # Without link-time optimisation, a change of a pallet does not compile everything again.
    built=$(wasm try-runtime release)
    # Global, for the trap.
    dir=$(mktemp -d)
    trap 'rm -rf "$dir"' EXIT
    if [ -n "$state" ]; then
        step "running the migrations (seconds)"
        scripts/rehearse.py "$node" "$built" "$state"
        return
    fi
    for data in node/tests/released/*/data.tar.xz; do
        version=$(basename "$(dirname "$data")")
        step "running the migrations on the state of $version (seconds)"
        mkdir "$dir/$version"
        tar xJf "$data" -C "$dir/$version"
        state="$dir/$version/state.json"
        "$node" export-state --chain dev --base-path "$dir/$version/v" >"$state" 2>"$dir/log" ||
            die "the state of $version could not be exported" "$(cat "$dir/log")"
        scripts/rehearse.py "$node" "$built" "$state"
    done
}

case "${1:-}" in
    -h | --help)
        sed -n '2,10s/^# \{0,1\}//p' "${BASH_SOURCE[0]}"
        exit
        ;;
    --rehearse) ;;
    -*) die "unknown argument $1" "scripts/runtime.sh --help lists the arguments." ;;
esac
# Relative paths are meant from the caller's folder.
path=${2:-${1:-}}
[ "$path" != --rehearse ] || path=
[ -z "$path" ] || path=$(cd "$OLDPWD" && realpath "$path")
scripts/setup.sh --build
nsn_env

if [ "${1:-}" = --rehearse ]; then
    rehearse "$path"
    exit
fi
version=$(sed -n 's/^ *spec_version: \([0-9]*\),.*/\1/p' runtime/src/lib.rs)
file=${path:-$OLDPWD/nsn-runtime-$version.wasm}
step "building the runtime (cold: about 4 minutes on 2 cores)"
built=$(wasm "" production)
cp "$built" "$file"
echo "$file"
echo "spec_version $version, $(git describe --always --dirty 2>/dev/null || echo "no commit"), $(rustc --version)"
echo "hash for system.authorizeUpgrade: 0x$(b2sum --length 256 "$file" | cut -d' ' -f1)"
has_official_wasm_libs ||
    say "warning: the wasm libraries of this Rust were built here, so a machine with those of rustup gets another hash"
