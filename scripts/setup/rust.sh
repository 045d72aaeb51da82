# shellcheck shell=bash
# Installs Rust with the wasm target. It takes the first of these that it can get: the tested version by rustup, or the
# machine's own compiler if that is new enough. A `rust-toolchain.toml` would have no fallback.

target=wasm32v1-none
# The version that the project is tested with.
rust_version=1.100.1
# File that exists if rustup could not fetch that version.
unavailable="$NSN_SETUP/rust-$rust_version-unavailable"
# Timeout of a rustup command in seconds.
rustup_limit=600

# Runs a rustup command with a timeout, since it would wait forever on a network that drops packets.
limited() {
    if have timeout; then
        RUST_BACKTRACE=0 timeout $rustup_limit "$@"
    else
        RUST_BACKTRACE=0 "$@"
    fi
}

# The minimum Rust version of the workspace.
oldest_rust() {
    sed -n 's/^rust-version = "\([0-9.]*\)".*/\1/p' Cargo.toml
}

# Prints the version of the current compiler, or nothing if there is none.
current_rust() {
    have cargo && have rustc || return 0
    rustc --version 2>/dev/null | awk '{ print $2 }' || true
}

# Whether the current compiler is new enough.
rust_is_new() {
    local version
    version=$(current_rust)
    [ -n "$version" ] && at_least "${version%%-*}" "$(oldest_rust)"
}

wasm_libs_dir() {
    rustc --print target-libdir --target $target 2>/dev/null
}

# Identifies the compiler and its wasm libraries, to detect changes.
rust_identity() {
    rustc -vV
    local dir
    dir=$(wasm_libs_dir)
    echo "$dir"
    stat -c '%n %s %Y' "$dir"/* 2>/dev/null || true
}

# Whether a program with `core` and `alloc` links for wasm with link-time optimisation, as the
# runtime needs. It fails if the libraries are those of another compiler or lack bitcode.
wasm_links() {
    local dir result=0
    dir=$(mktemp -d)
    cat >"$dir/probe.rs" <<'EOT'
#![no_std]
extern crate alloc;
use core::alloc::{GlobalAlloc, Layout};
struct Nothing;
unsafe impl GlobalAlloc for Nothing {
    unsafe fn alloc(&self, _: Layout) -> *mut u8 {
        core::ptr::null_mut()
    }
    unsafe fn dealloc(&self, _: *mut u8, _: Layout) {}
}
#[global_allocator]
static ALLOCATOR: Nothing = Nothing;
#[panic_handler]
fn panic(_: &core::panic::PanicInfo) -> ! {
    loop {}
}
#[no_mangle]
pub extern "C" fn probe(length: usize) -> usize {
    alloc::vec![1u8; length].iter().map(|byte| usize::from(*byte)).sum()
}
EOT
    rustc --edition 2021 --crate-type cdylib --target $target -C lto=fat -C panic=abort -O \
        -o "$dir/probe.wasm" "$dir/probe.rs" >"$dir/log" 2>&1 || result=1
    rm -rf "$dir"
    return $result
}

# Whether the current compiler can build the runtime. The result is cached until the compiler or its
# libraries change.
rust_is_ready() {
    rust_is_new || return 1
    # Libraries that were built without `remap_rust_sources` would put this folder into each runtime.
    ! grep -qsF "$(rust_sources)" "$(wasm_libs_dir)"/liballoc-*.rlib || return 1

    local now
    now=$(rust_identity)
    [ "$now" = "$(cat "$NSN_SETUP/rust" 2>/dev/null)" ] || {
        wasm_links || return 1
        remember_rust "$now"
    }
}

# Records $1 as a working compiler state. Removes the runtime's build of an earlier compiler, since
# its cache only compares file names.
remember_rust() {
    ! is_checking || return 0
    mkdir -p "$NSN_SETUP"
    if [ -e "$NSN_SETUP/rust" ] && [ -n "$(ls -d "$CARGO_TARGET_DIR"/*/wbuild 2>/dev/null)" ]; then
        say "the compiler has changed: removing the runtime's build, which will be repeated"
        rm -rf "$CARGO_TARGET_DIR"/*/wbuild
    fi
    printf '%s\n' "$1" >"$NSN_SETUP/rust"
}

# Selects a rustup toolchain for all scripts.
choose_toolchain() {
    mkdir -p "$NSN_SETUP"
    echo "$1" >"$NSN_SETUP/toolchain"
    export RUSTUP_TOOLCHAIN=$1
    say "all scripts now use the toolchain $1; to use it in other builds:"
    say "  export RUSTUP_TOOLCHAIN=$1"
}

# Installs rustup from the distribution, or else from its makers into the user's home folder.
install_rustup() {
    # The distribution's rustup would remove the distribution's compiler.
    if ! have rustc && is_root_at_hand && apt_offers rustup; then
        apt_install rustup
        return
    fi

    local site="${RUSTUP_UPDATE_ROOT:-https://static.rust-lang.org/rustup}"
    local installer="$NSN_SETUP/rustup-init"
    step "installing rustup into ${CARGO_HOME:-$HOME/.cargo}, without changing your shell's profile (20 MB)"
    attempt "downloading rustup" download "$site/dist/$(uname -m)-unknown-linux-gnu/rustup-init" "$installer" || return 1
    chmod +x "$installer"
    attempt "rustup-init" "$installer" -y --no-modify-path --default-toolchain none || return 1
    rm "$installer"
    hash -r
}

# Installs the tested version with rustup, and selects it. A failure is recorded, since an attempt can take minutes.
install_tested_rust() {
    step "installing Rust $rust_version with rustup (250 MB, a few minutes)"
    if ! attempt "rustup toolchain install" limited rustup toolchain install $rust_version \
        --profile minimal --component clippy,rustfmt,rust-src --no-self-update; then
        : >"$unavailable"
        return 1
    fi
    choose_toolchain $rust_version
}

# Replaces a compiler that would do by the tested one, unless the user has selected it with RUSTUP_TOOLCHAIN.
prefer_tested_rust() {
    ! is_checking && have rustup && [ ! -e "$unavailable" ] || return 0
    [ -z "${RUSTUP_TOOLCHAIN:-}" ] || [ "$RUSTUP_TOOLCHAIN" = "$(chosen_toolchain)" ] || return 0
    [ "$(current_rust)" != $rust_version ] && rust_is_new || return 0

    install_tested_rust ||
        say "the scripts use Rust $(current_rust), which is untested; to try $rust_version again, delete $unavailable"
}

# Installs with rustup: a new compiler unless the current one will do, and the wasm target. A mirror may
# lack the target. Its libraries are then built from their sources.
rust_by_rustup() {
    have rustup || install_rustup || return 1
    if rust_is_new; then
        attempt "rustup component add" limited rustup component add rust-src clippy rustfmt || return 1
    else
        install_tested_rust || return 1
    fi
    step "installing the target $target with rustup (30 MB, seconds to a minute)"
    attempt "rustup target add" limited rustup target add $target || install_wasm_libs
}

# Builds core, alloc and compiler_builtins for the wasm target into the directory $1.
build_wasm_libs() {
    local to=$1 dir
    dir=$(mktemp -d)
    mkdir -p "$dir/src" "$to"
    printf '#![no_std]\n' >"$dir/src/lib.rs"
    printf '[package]\nname = "wasm-libs"\nversion = "0.0.0"\nedition = "2021"\n[workspace]\n' \
        >"$dir/Cargo.toml"
    # embed-bitcode: the runtime is linked with link-time optimisation.
    # RUSTC_BOOTSTRAP: -Zbuild-std is an unstable option of cargo.
    if ! (cd "$dir" && CARGO_TARGET_DIR="$dir/target" CARGO_BUILD_BUILD_DIR="$dir/target" \
        CARGO_ENCODED_RUSTFLAGS="-Cembed-bitcode=yes"$'\x1f'"$(remap_rust_sources)" \
        RUSTC_BOOTSTRAP=1 quietly "building the libraries of $target" \
        cargo build --release -Zbuild-std=core,alloc --target $target); then
        rm -rf "$dir"
        return 1
    fi
    rm -f "$to"/lib{core,alloc,compiler_builtins}-*.rlib
    # The folder of each library depends on the version of Cargo.
    find "$dir/target" -regextype posix-extended -regex '.*/lib(core|alloc|compiler_builtins)-[^/]*\.rlib' \
        -exec cp -t "$to" {} + || return 1
    rm -rf "$dir"
}

# Builds the libraries of the wasm target and installs them for the current compiler.
install_wasm_libs() {
    local to built as_owner=env
    to=$(wasm_libs_dir)
    step "building the libraries of $target with $(rustc --version) (about 20 seconds)"
    built=$(mktemp -d)
    build_wasm_libs "$built" || die "the libraries of $target could not be built" \
        "This needs the sources of the standard library: rustup component add rust-src."
    # A toolchain of rustup belongs to the user, and must not get files of root.
    if ! mkdir -p "$to" 2>/dev/null || [ ! -w "$to" ]; then
        can_be_root "writing to $to" || die "only root can write to $to" "Run scripts/setup.sh as root."
        as_owner=as_root
    fi
    $as_owner mkdir -p "$to"
    $as_owner find "$to" -name '*.rlib' -delete
    $as_owner cp "$built"/lib{core,alloc,compiler_builtins}-*.rlib "$to/"
    $as_owner chmod a+r "$to"/*.rlib
    rm -rf "$built"
    wasm_links || die "the libraries of $target do not link" "Check that this Rust has rust-lld."
    [ -e "$NSN_SETUP/rust" ] || { mkdir -p "$NSN_SETUP" && : >"$NSN_SETUP/rust"; }
    remember_rust "$(rust_identity)"
}

rust() {
    prefer_tested_rust
    rust_is_ready && return 0
    only_list "Rust $(oldest_rust) or later with the target $target" && return 0
    { rust_by_rustup && rust_is_ready; } ||
        die "could not install Rust $(oldest_rust) or later with the target $target" \
            "$NSN_SETUP/attempts.log has the reasons. Install Rust as https://rustup.rs says, then run this again."
}

# Installs the rustup component $1.
missing_component() {
    only_list "$1" && return 0
    step "installing $1 (seconds)"
    quietly "rustup component add" limited rustup component add "$1" ||
        die "$1 could not be installed" "Try by hand: rustup component add $1"
}
