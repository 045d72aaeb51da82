# shellcheck shell=bash
# Installs the tools of tests that do not come from the system's packages. None of them needs root.

# Versions that compile with the minimum Rust version.
nextest_version=0.9.155
deny_version=0.22.3
mdbook_version=0.5.4
# It must read the format of rustdoc's JSON that the tested Rust writes.
public_api_version=0.52.0
# The first version that can select tests by their group.
oldest_nextest=0.9.133
python_linters=(ruff==0.17.9 mypy==2.5.0)
chain_npm_tools=(@substrate/api-sidecar@18.0.0 @subsquid/substrate-processor@8.5.1 @subsquid/substrate-runtime@2.0.1)
chain_python_tool=substrate-interface==1.8.1
oldest_node=26
# The version that is installed where the system has an older one, as Debian 12 and Ubuntu 24.04 do.
node_version=26.15.1

# Installs the crate $1 in version $2, which takes $3 minutes. Further arguments are options of `cargo install`.
cargo_install() {
    only_list "$1" && return 0
    step "compiling $1 $2 (about $3 minutes on 2 cores)"
    CARGO_TARGET_DIR="$NSN_CACHE/tools" quietly "cargo install $1" \
        cargo install --force --locked "$1" --version "$2" "${@:4}" ||
        die "$1 could not be installed" "Try by hand: cargo install --locked $1 --version $2 ${*:4}"
    rm -rf "$NSN_CACHE/tools"
}

# Installs what scripts/test.sh itself needs.
runner() {
    local version
    version=$(cargo nextest --version 2>/dev/null | awk 'NR == 1 { print $2 }') || version=0
    at_least "$version" $oldest_nextest || cargo_install cargo-nextest $nextest_version 6
    cargo clippy --version >/dev/null 2>&1 || missing_component clippy
    cargo fmt --version >/dev/null 2>&1 || missing_component rustfmt
}

deny() {
    cargo deny --version >/dev/null 2>&1 || cargo_install cargo-deny $deny_version 8
}

public_api() {
    [ "$("$NSN_BIN/cargo-public-api" --version 2>/dev/null)" = "cargo-public-api $public_api_version" ] ||
        cargo_install cargo-public-api $public_api_version 2 --debug --root "$(dirname "$NSN_BIN")"
}

# Installs exactly one version of mdBook, since its scripts and styles become part of the reproducible package.
# It goes into the cache, so that it does not replace the user's own mdBook.
book() {
    [ "$("$NSN_BIN/mdbook" --version 2>/dev/null)" = "mdbook v$mdbook_version" ] ||
        cargo_install mdbook $mdbook_version 4 --no-default-features --features search --root "$(dirname "$NSN_BIN")"
}

# Installs Node.js from its makers into the cache, unless the system's is new enough. NODEJS_ORG_MIRROR names a mirror.
node_js() {
    local version
    version=$(node --version 2>/dev/null) || version=0
    have npm && at_least "${version#v}" $oldest_node && return 0
    only_list "Node.js $oldest_node or later, with npm" && return 0

    local site="${NODEJS_ORG_MIRROR:-https://nodejs.org/dist}/v$node_version"
    local to="$NSN_CACHE/node"
    local archive file
    archive="node-v$node_version-linux-$(uname -m | sed 's/x86_64/x64/; s/aarch64/arm64/').tar.gz"
    step "installing Node.js $node_version into $to (50 MB)"
    rm -rf "$to"
    mkdir -p "$to" "$NSN_BIN"
    for file in SHASUMS256.txt "$archive"; do
        download "$site/$file" "$to/$file" ||
            die "Node.js could not be downloaded" "Install Node.js $oldest_node or later with npm, then run this again."
    done
    (cd "$to" && sha256sum --check --ignore-missing --status SHASUMS256.txt) ||
        die "the download of Node.js is damaged" "Run this again."

    tar -xzf "$to/$archive" -C "$to" --strip-components 1 --no-same-owner
    rm "$to/$archive"
    ln -sf "$to"/bin/{node,npm,npx} "$NSN_BIN/"
    hash -r
}

# Gives Fedora's and Ubuntu's `chromium-browser` the name that the tests use.
link_chromium() {
    if ! is_checking && ! have chromium; then
        mkdir -p "$NSN_BIN"
        ln -sf "$(command -v chromium-browser)" "$NSN_BIN/chromium"
    fi
}

# Installs the dependencies of the npm packages and examples in the checkout.
npm_dependencies() {
    local folder
    for folder in relay/web node/js docs/examples docs/examples/libp2p docs/examples/indexer; do
        cmp -s $folder/package-lock.json $folder/node_modules/.installed && continue
        only_list "the npm packages of $folder" && continue
        step "installing the npm packages of $folder (seconds)"
        (cd $folder && npm_packages)
    done
}

# Installs the linters for Python into an environment of their own.
linters() {
    local to="$NSN_CACHE/lint"
    [ "$(cat "$to/installed" 2>/dev/null)" != "${python_linters[*]}" ] || return 0
    only_list "linters: ${python_linters[*]}" && return 0

    step "installing linters (half a minute)"
    python3 -m venv --clear "$to"
    quietly "pip install" "$to/bin/pip" install "${python_linters[@]}" ||
        die "the linters could not be installed" "See the output above; pip needs access to its registry."
    echo "${python_linters[*]}" >"$to/installed"
}

# Installs other projects' tools that read blocks, as their users would get them.
chain_tools() {
    local to="$NSN_CACHE/chain-tools" names="${chain_npm_tools[*]} $chain_python_tool"
    [ "$(cat "$to/installed" 2>/dev/null)" != "$names" ] || return 0
    only_list "$names" && return 0

    step "installing $names (a minute)"
    python3 -m venv --clear "$to/python"
    quietly "pip install" "$to/python/bin/pip" install "$chain_python_tool" ||
        die "$chain_python_tool could not be installed" "See the output above; pip needs access to its registry."
    quietly "npm install" npm --prefix "$to" install --ignore-scripts "${chain_npm_tools[@]}" ||
        die "Sidecar and Subsquid could not be installed" "See the output above; npm needs access to its registry."
    echo "$names" >"$to/installed"
}

# Installs zombienet as in the lock file. Each version of the lock file has its own directory.
zombienet() {
    local to
    to=$(zombienet_dir)
    [ ! -e "$to/complete" ] || return 0
    only_list zombienet && return 0

    step "installing zombienet into $to (230 MB, about half a minute)"
    rm -rf "$to"
    mkdir -p "$to"
    cp zombienet/package.json zombienet/package-lock.json zombienet/.npmrc "$to/"
    # No package needs its install script, and one would start a compiler.
    quietly "npm ci" npm --prefix "$to" ci --ignore-scripts ||
        die "zombienet could not be installed" "See the output above; npm needs access to its registry."
    : >"$to/complete"
}
