# shellcheck shell=bash
# Functions shared by the scripts: messages and the build environment. To be sourced, not run.

# This comes first, since the bash of macOS cannot run the scripts.
if [ "$(uname -s)" != Linux ]; then
    echo "error: nsn-node needs Linux and this is $(uname -s), so run this script in a virtual machine with Linux" >&2
    exit 1
fi

# Start time of the outermost script; nested scripts inherit it.
: "${NSN_STARTED:=$(date +%s)}"
export NSN_STARTED

# Directory for build results and tools, outside the checkout. All of it can be rebuilt.
NSN_CACHE="${XDG_CACHE_HOME:-$HOME/.cache}/nsn-node"

# State of setup.sh.
NSN_SETUP="$NSN_CACHE/setup"

# Programs that setup.sh has installed in place of the system's, such as a newer Node.js.
NSN_BIN="$NSN_CACHE/bin"
[[ :$PATH: == *":$NSN_BIN:"* ]] || PATH="$NSN_BIN:$PATH"

# Prints a message to standard error. Standard output is for results.
say() {
    printf '%s\n' "$*" >&2
}

# Prints a progress message with the time since the start, in minutes and seconds.
step() {
    local passed=$(($(date +%s) - NSN_STARTED))
    printf '[%02d:%02d] %s\n' $((passed / 60)) $((passed % 60)) "$*" >&2
}

# Prints the progress message for a development build of $1, which is or includes nsn-node.
announce_build() {
    step "building $1 (15 to 30 minutes on 2 cores the first time, seconds if nothing has changed)"
}

# Exits with an error: $1 says what failed, $2 what to do.
die() {
    printf 'error: %s\n' "$1" >&2
    [ $# -lt 2 ] || printf '%s\n' "$2" >&2
    exit 1
}

have() {
    command -v "$1" >/dev/null 2>&1
}

# Prints the rustup toolchain that setup.sh has selected, if any. It need not exist.
chosen_toolchain() {
    cat "$NSN_SETUP/toolchain" 2>/dev/null || true
}

# Prints the folder with the sources of the standard library. With rustup, it is in the user's home folder.
rust_sources() {
    echo "$(rustc --print sysroot)/lib/rustlib/src/rust"
}

# Prints the flag of rustc that gives this folder the name which it has on a machine without these sources.
remap_rust_sources() {
    echo "--remap-path-prefix=$(rust_sources)=/rustc/$(rustc -vV | sed -n 's/^commit-hash: //p')"
}

# Whether the libraries of the wasm target are those of Rust's makers. Otherwise setup.sh has built them.
has_official_wasm_libs() {
    [ -e "$(rustc --print sysroot)/lib/rustlib/manifest-rust-std-wasm32v1-none" ]
}

# Sets the build environment: target directory, PATH and toolchain. Variables set by the caller take
# precedence. Otherwise the toolchain chosen by setup.sh is used, since another one would rebuild
# everything.
nsn_env() {
    export CARGO_TARGET_DIR="${CARGO_TARGET_DIR:-$NSN_CACHE/target}"
    # The wasm of node/example takes minutes, and only `scripts/zombienet.sh example` runs it.
    export SKIP_EXAMPLE_RUNTIME_WASM_BUILD=1
    # Programs installed by rustup and `cargo install`; a new shell may not have this in PATH yet. It comes
    # first, since the distribution may have an older cargo.
    local bin="${CARGO_HOME:-$HOME/.cargo}/bin"
    case ":$PATH:" in
        *":$bin:"*) ;;
        *) export PATH="$bin:$PATH" ;;
    esac
    [ -z "${RUSTUP_TOOLCHAIN:-}" ] && have rustup || return 0
    local chosen toolchains="${RUSTUP_HOME:-$HOME/.rustup}/toolchains"
    chosen=$(chosen_toolchain)
    # rustup appends the host triple to the names of toolchains that it installed.
    if [ -n "$chosen" ] && compgen -G "$toolchains/$chosen*" >/dev/null; then
        export RUSTUP_TOOLCHAIN=$chosen
    fi
}

# Prints the directory of the zombienet version in the lock file. Call it from the root of the
# checkout.
zombienet_dir() {
    echo "$NSN_CACHE/zombienet/$(cat zombienet/package.json zombienet/package-lock.json | cksum | cut -d' ' -f1)"
}

# Installs the npm packages of the current folder as its lock file names them, unless they are there. No
# package needs its install script.
npm_packages() {
    # Waits for another step that installs them.
    flock . sh -ec 'cmp -s package-lock.json node_modules/.installed && exit
        npm ci --prefer-offline --ignore-scripts --no-audit --no-fund --loglevel=error >&2
        cp package-lock.json node_modules/.installed'
}

# Changes to the npm package $1 in a copy of the checkout, which is deleted when the shell exits. Other steps
# can then build the same package meanwhile. Call it from the root of the checkout.
enter_copy() {
    (cd "$1" && npm_packages)
    copy=$(mktemp -d)
    trap 'rm -rf "$copy"' EXIT
    git ls-files -z --cached --others --exclude-standard "$1" docs/live-server.md node/js/package.json node/js/test/nodes.js scripts |
        xargs -0 cp --parents -t "$copy"
    ln -s "$PWD/$1/node_modules" "$copy/$1/"
    cd "$copy/$1" || return
}

# Runs the tests with the names $2... of the JavaScript file $1. It also fails if one of them does not exist.
node_tests() {
    local file=$1
    shift
    local name output
    local status=0
    output=$(NO_COLOR=1 node --test --test-reporter=spec "${@/#/--test-name-pattern=^}" "$file") || status=$?
    grep -v 'test name does not match' <<<"$output"
    for name in "$@"; do
        [[ $output == *"✔ $name"* ]] || die "this test of $file has not passed: $name"
    done
    return $status
}

# Moves temporary files to where Ubuntu's Chromium can read them. It is a snap, and so has a /tmp of its own.
share_files_with_chromium() {
    [ -e /snap/bin/chromium ] || return 0
    export TMPDIR="$HOME/snap/chromium/common/tmp"
    mkdir -p "$TMPDIR"
}
