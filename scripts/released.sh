#!/usr/bin/env bash
# Builds the programs of released versions from the repository's history, unless this machine has them. Prints
# the folder that contains them as COMMIT/nsn-node.
#
#   scripts/released.sh [COMMIT]...    [all in node/tests/released]; each takes about ten minutes on 2 cores
#                                      after a build of today's tests, and 35 without
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
. scripts/lib.sh

# Prints the manifest of a package that depends on all of today's dependencies. In the workspace of a released
# version, it gives them today's features, so that Cargo does not compile the whole SDK again. jemalloc is left out,
# since a workspace can have only one version of it.
features_manifest() {
    printf '[package]\nname = "features"\nversion = "0.0.0"\nedition = "2024"\n[dependencies]\n'
    cargo metadata --locked --no-deps --format-version 1 | jq -r '
        [.packages[].dependencies[] | select(.source and .kind != "build" and (.optional | not))]
        | map(select(.name | startswith("tikv-jemalloc") | not))
        | group_by(.name)[]
        | "\(.[0].name) = { version = \"\(.[0].req)\", default-features = \(any(.uses_default_features)),"
            + " features = \(map(.features[]) | unique) }"'
}

# Builds the program of commit $1 in the folder $2. Today's build shares its dependencies.
build() {
    local commit=$1 to=$2 wasm="$CARGO_TARGET_DIR/debug/wbuild/nsn-runtime/nsn_runtime.wasm"
    rm -rf "$to"
    mkdir -p "$to/source"
    git archive "$commit" | tar x -C "$to/source" ||
        die "the repository has no commit $commit" "git fetch --unshallow gets the whole history."
    # Cargo keeps crates apart that have the same name in two checkouts if the path of this file differs.
    printf '#!/bin/sh\nexec "$@"\n' >"$to/rustc"
    chmod +x "$to/rustc"
    # Today's profiles, patches and compatible versions, since dependencies would be compiled again for others.
    cp Cargo.lock "$to/source/"
    cp .cargo/config.toml "$to/source/.cargo/"
    sed -n '/^\[patch/,$p' Cargo.toml >>"$to/source/.cargo/config.toml"
    cp -r scripts/wasm-opt "$to/source/scripts/"
    mkdir -p "$to/source/features/src"
    features_manifest >"$to/source/features/Cargo.toml"
    : >"$to/source/features/src/lib.rs"
    sed -i.old 's/^members = \[/&"features", /; s/"line-tables-only"/false/' "$to/source/Cargo.toml"
    # Today's runtime, which would be compiled again too.
    [ ! -e "$wasm" ] || cp -p "$wasm" "$to/"
    (
        cd "$to/source"
        # An option, not a variable: the Cargo that builds the runtime would inherit that, and wait for this
        # one's lock.
        SUBSTRATE_CLI_GIT_COMMIT_HASH="$commit" RUSTC_WORKSPACE_WRAPPER="$to/rustc" \
            cargo build --workspace --bin nsn-node --target-dir "$to/target" \
            --config "build.build-dir='$CARGO_TARGET_DIR'" >&2
    )
    [ ! -e "$to/nsn_runtime.wasm" ] || mv "$to/nsn_runtime.wasm" "$wasm"
    mv "$to/target/debug/nsn-node" "$to/"
    rm -r "$to/source" "$to/target" "$to/rustc"
}

if [ $# = 0 ]; then
    for folder in node/tests/released/*/; do set -- "$@" "$(basename "$folder")"; done
fi
nsn_env
# Waits for another run, which would build in the same folders.
mkdir -p "$NSN_CACHE"
exec 9>"$NSN_CACHE/released.lock"
flock 9
for commit; do
    to="$NSN_CACHE/released/$commit"
    [ -x "$to/nsn-node" ] || {
        step "building nsn-node $commit (about ten minutes)"
        build "$commit" "$to"
    }
done
echo "$NSN_CACHE/released"
