#!/usr/bin/env bash
# Installs what the build and the tests need. The other scripts call it. It takes half a second if nothing is missing.
#
#   scripts/setup.sh [OPTION]...    install build tools, Rust, and what scripts/test.sh itself needs
#
#   --check        only list what is missing; exit status 1 if anything is
#   --build        leave out what only tests need
#
# Each of these options installs more. Servers are not started, neither now nor at boot.
#
#   --tests        what the Rust tests run beside a node: ffmpeg, mpv, nginx, Caddy, coturn and strace
#   --npm          Node.js, and the dependencies of the npm packages and examples
#   --chromium     Node.js, Chromium and ffmpeg
#   --web          those of --chromium, and mpv, VLC, h2load, nginx, Varnish and Caddy
#   --browsers     Firefox and WebKitGTK
#   --nat          what makes the NATs of scripts/lab.sh
#   --natlab       those of --nat, routers with UPnP, Caddy and Pebble for ACME, and strace, FUSE, faketime and locales for faults
#   --scale        nginx, and FUSE and the tools of ext4 for the model disk of scripts/lab.sh scale
#   --zombienet    Node.js and zombienet
#   --monitoring   Prometheus and Alertmanager
#   --book         mdBook, which scripts/book.sh builds the manual with
#   --package      mdBook, debhelper, and what scripts/package/test.sh tests the package with
#   --chain-tools  Node.js, Sidecar, Subsquid and the Python client for Substrate
#   --lint         Node.js, ruff, mypy and shellcheck
#   --deny         cargo-deny, which checks advisories, licences and sources
#   --api          cargo-public-api, which lists the public items of a crate
#
#   scripts/setup.sh --wasm-libs DIR
#                  only build core, alloc and compiler_builtins for wasm32v1-none into DIR
#
# Only the system's packages need root or sudo. Without these rights, or without apt-get, it names the packages instead.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
. scripts/lib.sh
. scripts/setup/commands.sh
. scripts/setup/packages.sh
. scripts/setup/rust.sh
. scripts/setup/tools.sh

usage() {
    sed -n '2,/^set /s/^# \{0,1\}//p' scripts/setup.sh
}

# The wanted groups of scripts/setup/packages.txt, as keys.
declare -A wanted=([build]=yes [runner]=yes)

# Whether one of the groups $@ is wanted.
wants() {
    local group
    for group in "$@"; do
        [ -z "${wanted[$group]:-}" ] || return 0
    done
    return 1
}

nsn_env
while [ $# -gt 0 ]; do
    case "$1" in
        --check) check=yes ;;
        --build) unset 'wanted[runner]' ;;
        --tests | --npm | --chromium | --web | --browsers | --nat | --natlab | --scale) wanted[${1#--}]=yes ;;
        --zombienet | --monitoring | --book | --package | --chain-tools | --lint | --deny | --api) wanted[${1#--}]=yes ;;
        --wasm-libs)
            [ $# -ge 2 ] || die "--wasm-libs needs a folder" "$(usage)"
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

system_packages "${!wanted[@]}"
rust
! wants runner || runner
! wants deny || deny
! wants api || public_api
! wants book package || book
! wants npm chromium web zombienet chain-tools lint || node_js
! wants npm || npm_dependencies
! wants chromium web || link_chromium
! wants lint || linters
! wants chain-tools || chain_tools
! wants zombienet || zombienet

if [ "$lacks" -gt 0 ]; then
    say "run scripts/setup.sh to install it"
    exit 1
fi
