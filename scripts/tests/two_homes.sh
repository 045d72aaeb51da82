#!/usr/bin/env bash
# Checks that scripts/runtime.sh writes the same file for another user, whose checkout, compiler and crates are in
# another home folder. It builds the runtime twice, which takes about ten minutes on 2 cores.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
. scripts/lib.sh

scripts/setup.sh --build
nsn_env
scripts/runtime.sh "$CARGO_TARGET_DIR/nsn-runtime.wasm"

home=$(mktemp -d)
trap 'rm -rf "$home"' EXIT
mkdir "$home/checkout"
git ls-files -z --cached --others --exclude-standard | xargs -0 cp --parents -t "$home/checkout"
ln -s "${CARGO_HOME:-$HOME/.cargo}" "$home/.cargo"

rustup_home=${RUSTUP_HOME:-$HOME/.rustup}
sysroot=$(rustc --print sysroot)
# A distribution's compiler is in no home folder.
if [[ $sysroot == "$rustup_home"/* ]]; then
    rustup_home=$home/.rustup
    export RUSTUP_TOOLCHAIN=${sysroot##*/}
    mkdir -p "$rustup_home/toolchains"
    cp -a "$sysroot" "$rustup_home/toolchains/"
fi

as_other_user() {
    env -u CARGO_HOME -u CARGO_TARGET_DIR -u XDG_CACHE_HOME HOME="$home" RUSTUP_HOME="$rustup_home" "$@"
}

libraries=$(as_other_user rustc --print target-libdir --target wasm32v1-none)
if [[ $libraries == "$home"/* ]] && ! has_official_wasm_libs; then
    as_other_user "$home/checkout/scripts/setup.sh" --wasm-libs "$libraries"
fi
as_other_user "$home/checkout/scripts/runtime.sh" "$home/runtime.wasm"

cmp "$CARGO_TARGET_DIR/nsn-runtime.wasm" "$home/runtime.wasm" ||
    die "the runtime depends on the home folder" "Look for paths in the output of: strings $CARGO_TARGET_DIR/nsn-runtime.wasm"
echo "both users get the same runtime"
