#!/usr/bin/env bash
# Installs the dependencies of the build. Takes half a second if nothing is missing.
#
#   scripts/setup.sh            install missing dependencies
#   scripts/setup.sh --check    only list missing dependencies; exit status 1 if there are any
#   scripts/setup.sh --deny     also install cargo-deny (checks advisories, licences and sources)
#   scripts/setup.sh --lint     also install ruff, mypy and shellcheck, for scripts/lint.sh
#   scripts/setup.sh --zombienet
#                               also install zombienet, for scripts/zombienet.sh
#   scripts/setup.sh --natlab   also install the programs of the NAT lab, for scripts/natlab.sh, and of
#                               other tests: Caddy and Pebble as ACME servers, strace, faketime and locales for faults.
#                               The servers are not started on this machine, neither now nor at boot
#   scripts/setup.sh --web      also install Node.js, Chromium, ffmpeg, mpv, VLC, h2load, nginx and Caddy, for
#                               scripts/web.sh, scripts/clients.sh and tests with players and proxies
#   scripts/setup.sh --browsers also install Firefox and WebKitGTK, for scripts/web.sh --long
#   scripts/setup.sh --monitoring
#                               also install Prometheus and Alertmanager, for scripts/monitoring/test.sh;
#                               they are not started
#   scripts/setup.sh --package  also install debhelper, for scripts/release.sh, and what
#                               scripts/package/test.sh tests the package with
#   scripts/setup.sh --wasm-libs DIR
#                               only build core, alloc and compiler_builtins for wasm32v1-none
#                               into DIR, from the sources of the standard library
#
# Rust is installed with rustup, or from Debian's packages if rustup cannot fetch a compiler.
# The other scripts call this one.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
. scripts/lib.sh

target=wasm32v1-none
# Versions that compile with the minimum Rust version.
nextest_version=0.9.143
deny_version=0.20.2
python_linters=(ruff==0.17.8 mypy==2.5.0)
# Version that rustup installs if the current compiler is too old.
rust_version=1.96.0
# Debian's Rust packages, and the linker for wasm.
debian_rust="rustc-web cargo-web rust-web-src rust-web-llvm rust-web-clippy rustfmt-web lld-22"
# Timeout of a rustup command in seconds.
rustup_limit=600

usage() {
    sed -n '2,/^set /s/^# \{0,1\}//p' "${BASH_SOURCE[0]}"
}

# ---- installing ---------------------------------------------------------------------------------

# Checks that `as_root` can run commands as root. $1 names the purpose.
need_root() {
    [ "$(id -u)" != 0 ] || return 0
    have sudo || die "$1 needs root, and sudo was not found" "Run scripts/setup.sh as root."
    say "$1 needs root: sudo may ask for your password"
    sudo -v || die "sudo failed" "Run scripts/setup.sh as root."
}

as_root() {
    if [ "$(id -u)" = 0 ]; then "$@"; else sudo "$@"; fi
}

# Runs a command with its output in a log. If it fails, shows the end of the log. $1 describes the
# command.
quietly() {
    local log="$NSN_SETUP/last.log" what=$1
    shift
    mkdir -p "$NSN_SETUP"
    if ! "$@" >"$log" 2>&1; then
        tail -n 15 "$log" >&2
        say "$what failed; the full output is in $log"
        return 1
    fi
}

# Like `quietly`, for a command that has a fallback. A failure is no error yet, so it is only named.
attempt() {
    local log="$NSN_SETUP/attempts.log" what=$1
    shift
    mkdir -p "$NSN_SETUP"
    "$@" >>"$log" 2>&1 && return 0
    say "$what is not possible here, so setup goes on without it ($log has the reason)"
    return 1
}

# Runs a rustup command with a timeout, since it would wait forever on a network that drops packets.
limited() {
    if have timeout; then
        RUST_BACKTRACE=0 timeout $rustup_limit "$@"
    else
        RUST_BACKTRACE=0 "$@"
    fi
}

apt_knows() {
    have apt-cache && apt-cache show "$@" >/dev/null 2>&1
}

# Whether apt has all packages in $@. Updates the package lists if it does not.
apt_has() {
    apt_knows "$@" && return 0
    have apt-get || return 1
    need_root "updating the package lists"
    attempt "apt-get update" as_root apt-get update || true
    apt_knows "$@"
}

apt_install() {
    need_root "installing packages"
    apt_has "$@" || die "not all packages are available: $*" \
        "Debian 12 or later has them. 'apt-cache policy NAME' shows whether a package is available."
    # An old package list may contain versions that the server no longer has, so update it and
    # retry.
    as_root env DEBIAN_FRONTEND=noninteractive apt-get install -y "$@" >/dev/null 2>&1 ||
        attempt "apt-get update" as_root apt-get update || true
    quietly "apt-get install" as_root env DEBIAN_FRONTEND=noninteractive apt-get install -y "$@" ||
        die "the packages could not be installed: $*" "See the output above."
}

# ---- programs of the system ---------------------------------------------------------------------

# Debian packages of missing programs.
missing_packages() {
    local pair
    for pair in cc:build-essential clang:clang cmake:cmake protoc:protobuf-compiler \
        pkg-config:pkg-config jq:jq; do
        have "${pair%%:*}" || printf '%s ' "${pair#*:}"
    done
    # `.cargo/config.toml` links the system's OpenSSL.
    have pkg-config && pkg-config --exists openssl || printf 'libssl-dev '
}

system_packages() {
    local packages
    packages=$(missing_packages)
    [ -n "$packages" ] || return 0
    if [ "$check" = yes ]; then
        missing "build tools from the packages: $packages"
        return 0
    fi
    step "installing packages: $packages(about a minute)"
    have apt-get ||
        die "apt-get not found: install the packages by hand" \
            "Install the equivalents of these Debian packages, then run this again: $packages"
    # shellcheck disable=SC2086 # a list of words
    apt_install $packages
}

# ---- Rust ---------------------------------------------------------------------------------------

# The minimum Rust version of the workspace.
oldest_rust() {
    sed -n 's/^rust-version = "\([0-9.]*\)".*/\1/p' Cargo.toml
}

# Whether version $1 is at least version $2.
at_least() {
    [ "$(printf '%s\n%s\n' "$2" "$1" | sort -V | head -n 1)" = "$2" ]
}

# Whether the current compiler is new enough.
rust_is_new() {
    local version
    have cargo && have rustc || return 1
    version=$(rustc --version 2>/dev/null | awk '{ print $2 }') || return 1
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
    ls -ln "$dir" 2>/dev/null || true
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
    [ "$check" = no ] || return 0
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

# Installs with rustup: a new compiler unless the current one will do, and the wasm target. A mirror may
# lack the target. Its libraries are then built from their sources, since Debian's compiler is much slower.
rust_by_rustup() {
    have rustup || return 1
    # rustup cannot add anything to a linked toolchain.
    if rust_is_new && [ "${RUSTUP_TOOLCHAIN:-}" != $NSN_DEBIAN_TOOLCHAIN ]; then
        attempt "rustup component add" limited rustup component add rust-src clippy rustfmt || return 1
    else
        step "installing Rust $rust_version with rustup (250 MB, a few minutes)"
        attempt "rustup toolchain install" limited rustup toolchain install $rust_version \
            --profile minimal --component clippy,rustfmt,rust-src --no-self-update || return 1
        choose_toolchain $rust_version
    fi
    step "installing the target $target with rustup (30 MB, seconds to a minute)"
    attempt "rustup target add" limited rustup target add $target || install_wasm_libs
}

# Installs Debian's packages, and builds the libraries of the wasm target from their sources.
rust_by_debian() {
    # shellcheck disable=SC2086 # a list of words
    apt_has $debian_rust || return 1
    if [ ! -x /usr/bin/cargo ] || ! at_least "$(/usr/bin/rustc --version | awk '{ print $2 }')" \
        "$(oldest_rust)" || [ ! -d /usr/lib/rustlib/src/rust/library ] || ! have ld.lld-22; then
        step "installing Debian's Rust: $debian_rust (300 MB, about 2 minutes)"
        # shellcheck disable=SC2086 # a list of words
        apt_install $debian_rust
    fi
    if have rustup; then
        rustup toolchain link $NSN_DEBIAN_TOOLCHAIN /usr >/dev/null 2>&1 ||
            die "rustup could not link /usr as a toolchain" "Try: rustup toolchain link $NSN_DEBIAN_TOOLCHAIN /usr"
        choose_toolchain $NSN_DEBIAN_TOOLCHAIN
    fi
    hash -r
    rust_is_ready || install_wasm_libs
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
    if ! (cd "$dir" && CARGO_TARGET_DIR="$dir/target" RUSTFLAGS="-Cembed-bitcode=yes" \
        RUSTC_BOOTSTRAP=1 quietly "building the libraries of $target" \
        cargo build --release -Zbuild-std=core,alloc --target $target); then
        rm -rf "$dir"
        return 1
    fi
    rm -f "$to"/lib{core,alloc,compiler_builtins}-*.rlib
    cp "$dir/target/$target/release/deps"/lib{core,alloc,compiler_builtins}-*.rlib "$to/" || return 1
    rm -rf "$dir"
}

# Builds the libraries of the wasm target and installs them for the current compiler.
install_wasm_libs() {
    local to built as_owner=env
    to=$(wasm_libs_dir)
    step "building the libraries of $target with $(rustc --version) (about 20 seconds)"
    built=$(mktemp -d)
    build_wasm_libs "$built" || die "the libraries of $target could not be built" \
        "This needs the sources of the standard library: package rust-web-src, or rustup component rust-src."
    # A toolchain of rustup belongs to the user, and must not get files of root.
    if ! mkdir -p "$to" 2>/dev/null || [ ! -w "$to" ]; then
        need_root "writing to $to"
        as_owner=as_root
    fi
    $as_owner mkdir -p "$to"
    $as_owner find "$to" -name '*.rlib' -delete
    $as_owner cp "$built"/lib{core,alloc,compiler_builtins}-*.rlib "$to/"
    $as_owner chmod a+r "$to"/*.rlib
    rm -rf "$built"
    wasm_links || die "the libraries of $target do not link" \
        "Check that rust-lld is installed, from the packages rust-web-llvm and lld-22."
    [ -e "$NSN_SETUP/rust" ] || { mkdir -p "$NSN_SETUP" && : >"$NSN_SETUP/rust"; }
    remember_rust "$(rust_identity)"
}

rust() {
    rust_is_ready && return 0
    if [ "$check" = yes ]; then
        missing "Rust $(oldest_rust) or later with the target $target"
        return 0
    fi
    { rust_by_rustup && rust_is_ready; } || rust_by_debian ||
        die "could not install Rust $(oldest_rust) or later with the target $target" \
            "Install rustup from https://rustup.rs (or use Debian 12 or later), then run this again."
}

# ---- programs written in Rust -------------------------------------------------------------------

# Installs the crate $1 in version $2, which takes $3 minutes.
cargo_install() {
    step "compiling $1 $2 (about $3 minutes on 2 cores)"
    CARGO_TARGET_DIR="$NSN_CACHE/tools" quietly "cargo install $1" \
        cargo install --locked "$1" --version "$2" ||
        die "$1 could not be installed" "Try by hand: cargo install --locked $1 --version $2"
    rm -rf "$NSN_CACHE/tools"
}

# Lets scripts/rustc.sh find Debian's lld, which the C compiler calls by a name without the version.
lld() {
    local to="$NSN_SETUP/lld/ld.lld"
    [ "$check" = no ] && [ ! -e "$to" ] && have ld.lld-22 || return 0
    mkdir -p "$NSN_SETUP/lld"
    ln -sf "$(command -v ld.lld-22)" "$to"
}

rust_programs() {
    if ! cargo nextest --version >/dev/null 2>&1; then
        if [ "$check" = yes ]; then
            missing "cargo-nextest"
        else
            cargo_install cargo-nextest $nextest_version 6
        fi
    fi
    if ! cargo clippy --version >/dev/null 2>&1; then
        missing_component clippy rust-web-clippy
    fi
    if ! rustfmt_toolchain >/dev/null; then
        missing_component rustfmt rustfmt-web
    fi
    if [ "$deny" = yes ] && ! cargo deny --version >/dev/null 2>&1; then
        if [ "$check" = yes ]; then
            missing "cargo-deny"
        else
            cargo_install cargo-deny $deny_version 8
        fi
    fi
}

# Installs the rustup component $1, or the Debian package $2.
missing_component() {
    if [ "$check" = yes ]; then
        missing "$1"
        return 0
    fi
    step "installing $1 (seconds)"
    if have rustup && [ "${RUSTUP_TOOLCHAIN:-}" != $NSN_DEBIAN_TOOLCHAIN ]; then
        quietly "rustup component add" limited rustup component add "$1" ||
            die "$1 could not be installed" "Try by hand: rustup component add $1"
    else
        apt_has "$2" || die "no $1 found for this compiler" "Install it, then run this again."
        apt_install "$2"
    fi
}

# ---- linters ------------------------------------------------------------------------------------

# Installs shellcheck and Node.js, and the linters for Python into an environment of their own.
linters() {
    local to="$NSN_CACHE/lint" packages=()
    have shellcheck || packages+=(shellcheck)
    have npm || packages+=(nodejs npm)
    python3 -c 'import ensurepip' 2>/dev/null || packages+=(python3-venv)
    [ ${#packages[@]} != 0 ] || [ "$(cat "$to/installed" 2>/dev/null)" != "${python_linters[*]}" ] || return 0
    if [ "$check" = yes ]; then
        missing "linters: ${python_linters[*]} ${packages[*]}"
        return 0
    fi
    step "installing linters (half a minute)"
    [ ${#packages[@]} = 0 ] || apt_install "${packages[@]}"
    python3 -m venv --clear "$to"
    quietly "pip install" "$to/bin/pip" install "${python_linters[@]}" ||
        die "the linters could not be installed" "See the output above; pip needs access to its registry."
    echo "${python_linters[*]}" >"$to/installed"
}

# ---- zombienet ----------------------------------------------------------------------------------

# Installs zombienet as in the lock file. Each version of the lock file has its own directory.
zombienet() {
    local to packages=""
    to=$(zombienet_dir)
    have node || packages="nodejs "
    have npm || packages="${packages}npm "
    have ps || packages="${packages}procps "
    if [ "$check" = yes ]; then
        [ -z "$packages" ] || missing "dependencies of zombienet from the packages: $packages"
        [ -e "$to/complete" ] || missing "zombienet"
        return 0
    fi
    if [ -n "$packages" ]; then
        have apt-get || die "zombienet needs Node.js (18 or later), npm and ps" "Install them, then run this again."
        step "installing packages: $packages(about a minute)"
        # shellcheck disable=SC2086 # a list of words
        apt_install $packages
    fi
    [ ! -e "$to/complete" ] || return 0
    step "installing zombienet into $to (230 MB, about half a minute)"
    rm -rf "$to"
    mkdir -p "$to"
    cp zombienet/package.json zombienet/package-lock.json zombienet/.npmrc "$to/"
    # No package needs its install script, and one would start a compiler.
    quietly "npm ci" npm --prefix "$to" ci --ignore-scripts ||
        die "zombienet could not be installed" "See the output above; npm needs access to its registry."
    : >"$to/complete"
}

# ---- the player for web pages -------------------------------------------------------------------

# Installs what checks and tests relay/web, and the players and proxies that tests put in front of a relay.
web() {
    local packages="" version PATH="$PATH:/usr/sbin:/sbin" name
    have node || packages="nodejs "
    for name in npm curl chromium ffmpeg mpv nginx caddy; do
        have $name || packages="$packages$name "
    done
    have h2load || packages="${packages}nghttp2-client "
    # Without its windows and skins.
    have cvlc || packages="${packages}vlc-bin vlc-plugin-base "
    # A screen for players, from which tests read the picture.
    have Xvfb || packages="${packages}xvfb "
    for name in vlc-plugin-video-output libnginx-mod-stream; do
        ! have dpkg-query || dpkg-query -Wf '${Status}' $name 2>/dev/null | grep -q 'ok installed' ||
            packages="$packages$name "
    done
    if [ "$check" = yes ]; then
        [ -z "$packages" ] || missing "programs for the web player from the packages: $packages"
        return 0
    fi
    if [ -n "$packages" ]; then
        have apt-get || die "the tests of the web player need: $packages" "Install them, then run this again."
        step "installing packages without starting their services: $packages(about a minute)"
        # shellcheck disable=SC2086 # a list of words
        install_idle $packages
    fi
    version=$(node --version)
    version=${version#v}
    [ "${version%%.*}" -ge 20 ] ||
        die "the web player needs Node.js 20 or later, and this is $version" "Install it from nodejs.org, then run this again."
}

# Installs Firefox and WebKitGTK, with the display and the decoders that the latter needs.
browsers() {
    local name packages=""
    for name in firefox-esr webkit2gtk-driver gstreamer1.0-libav gstreamer1.0-plugins-bad xvfb xauth; do
        dpkg-query -Wf '${Status}' $name 2>/dev/null | grep -q 'ok installed' || packages="$packages$name "
    done
    [ -n "$packages" ] || return 0
    if [ "$check" = yes ]; then
        missing "browsers from the packages: $packages"
        return 0
    fi
    have apt-get || die "the tests with Firefox and WebKitGTK run on Debian only"
    step "installing packages: $packages(about a minute)"
    # shellcheck disable=SC2086 # a list of words
    install_idle $packages
}

# ---- Prometheus ---------------------------------------------------------------------------------

# Installs Prometheus with promtool, and Alertmanager.
monitoring() {
    have prometheus && have promtool && have prometheus-alertmanager && have python3 && return 0
    if [ "$check" = yes ]; then
        missing "programs from the packages: prometheus prometheus-alertmanager"
        return 0
    fi
    have apt-get || die "the tests of the alerts need Prometheus 2.42 or later, and Alertmanager" "Install them, then run this again."
    step "installing Prometheus and Alertmanager without starting them (seconds)"
    # The exporter is installed with it, and is named here so that it is not started either.
    install_idle python3 prometheus prometheus-node-exporter prometheus-alertmanager
}

# ---- packages ---------------------------------------------------------------------------------------

# Installs what builds and tests the Debian package, the container image and the examples.
package() {
    local pair packages=""
    for pair in dh:debhelper mmdebstrap:mmdebstrap systemd-nspawn:systemd-container buildah:buildah \
        docker-compose:docker-compose ansible-playbook:ansible-core curl:curl; do
        have "${pair%%:*}" || packages="$packages${pair#*:} "
    done
    [ -d /usr/lib/python3/dist-packages/kubernetes ] || packages="${packages}python3-kubernetes "
    [ -n "$packages" ] || return 0
    if [ "$check" = yes ]; then
        missing "tools for packages from the packages: $packages"
        return 0
    fi
    have apt-get || die "Debian packages are built on Debian and Ubuntu only"
    step "installing packages: $packages(about a minute)"
    # docker-compose recommends Docker's engine, which no test needs.
    # shellcheck disable=SC2086 # a list of words
    install_idle -oAPT::Install-Recommends=false $packages
}

# ---- the NAT lab --------------------------------------------------------------------------------

# Debian packages of missing programs, without duplicates. The programs are in sbin, which may not
# be in PATH.
natlab_packages() {
    local pair PATH="$PATH:/usr/sbin:/sbin"
    for pair in ip:iproute2 tc:iproute2 nft:nftables conntrack:conntrack turnserver:coturn \
        turnutils_uclient:coturn miniupnpd:miniupnpd upnpc:miniupnpc python3:python3 caddy:caddy \
        pebble:pebble strace:strace faketime:faketime locale-gen:locales; do
        have "${pair%%:*}" || echo "${pair#*:}"
    done | sort -u | tr '\n' ' '
}

# Installs the programs of the NAT lab.
natlab() {
    local packages
    packages=$(natlab_packages)
    [ -n "$packages" ] || return 0
    if [ "$check" = yes ]; then
        missing "programs of the NAT lab from the packages: $packages"
        return 0
    fi
    have apt-get ||
        die "apt-get not found: install the packages by hand" \
            "Install the equivalents of these Debian packages, then run this again: $packages"
    step "installing packages without starting their services: $packages(about a minute)"
    # The lab uses nftables, and miniupnpd uses iptables by default.
    # shellcheck disable=SC2086 # a list of words
    install_idle ${packages/miniupnpd /miniupnpd miniupnpd-nftables }
}

# Installs packages with servers that only tests run. Debian starts servers after installing them and at
# each boot. So their systemd units are masked first, and init scripts are blocked by policy-rc.d with exit
# status 101. Servers that were installed before are not changed.
install_idle() {
    local name
    need_root "installing packages"
    for name in coturn miniupnpd caddy nginx prometheus prometheus-node-exporter prometheus-alertmanager; do
        [[ " $* " != *" $name "* ]] || ! have systemctl ||
            as_root systemctl mask "$name.service" >/dev/null 2>&1 ||
            die "the service $name could not be masked, so installing it would start it"
    done
    without_services apt_install "$@"
}

# Runs a command while packages cannot start services. A subshell, whose exit trap removes
# policy-rc.d in any case. An existing policy-rc.d is kept.
without_services() (
    policy=/usr/sbin/policy-rc.d
    if [ ! -e $policy ]; then
        trap 'as_root rm -f $policy' EXIT
        trap 'exit 130' INT TERM
        printf '#!/bin/sh\nexit 101\n' | as_root tee $policy >/dev/null
        as_root chmod 755 $policy
    fi
    "$@"
)

# ---- main ---------------------------------------------------------------------------------------

check=no
deny=no
with_linters=no
with_zombienet=no
with_natlab=no
with_web=no
with_browsers=no
with_monitoring=no
with_package=no
lacks=0

missing() {
    say "missing: $1"
    lacks=$((lacks + 1))
}

while [ $# -gt 0 ]; do
    case "$1" in
        --check) check=yes ;;
        --deny) deny=yes ;;
        --lint) with_linters=yes ;;
        --zombienet) with_zombienet=yes ;;
        --natlab) with_natlab=yes ;;
        --web) with_web=yes ;;
        --browsers) with_browsers=yes ;;
        --monitoring) with_monitoring=yes ;;
        --package) with_package=yes ;;
        --wasm-libs)
            [ $# -ge 2 ] || die "--wasm-libs needs a folder" "$(usage)"
            nsn_env
            step "building the libraries of $target into $2 (about 20 seconds)"
            build_wasm_libs "$2"
            exit
            ;;
        -h | --help)
            usage
            exit
            ;;
        *) die "unknown argument $1" "$(usage)" ;;
    esac
    shift
done

nsn_env
system_packages
rust
lld
if [ "$check" = no ] || rust_is_new; then
    rust_programs
fi
[ $with_linters = no ] || linters
[ $with_zombienet = no ] || zombienet
[ $with_natlab = no ] || natlab
[ $with_web = no ] || web
[ $with_browsers = no ] || browsers
[ $with_monitoring = no ] || monitoring
[ $with_package = no ] || package
if [ "$lacks" -gt 0 ]; then
    say "run scripts/setup.sh to install it"
    exit 1
fi
