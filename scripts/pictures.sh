#!/usr/bin/env bash
# Takes the manual's pictures of a node's web pages, with real nodes on loopback and Chromium (two minutes).
#
#   scripts/pictures.sh [DIR]    write them into DIR [default: docs/images]
#
# NSN_NODE selects an existing binary instead of building one.
set -euo pipefail
here=$PWD
cd "$(dirname "${BASH_SOURCE[0]}")/.."
. scripts/lib.sh

usage() {
    sed -n '2,/^set /s/^# \{0,1\}//p' scripts/pictures.sh
}

case "$#:${1:-}" in
    1:-h | 1:--help)
        usage
        exit
        ;;
    0:) to=$PWD/docs/images ;;
    1:[!-]*) to=$(cd "$here" && realpath -m "$1") ;;
    *) die "wrong arguments: $*" "$(usage)" ;;
esac

scripts/setup.sh --build --chromium
if [ -z "${NSN_NODE:-}" ]; then
    nsn_env
    announce_build nsn-node
    cargo build --locked -p nsn-node
    NSN_NODE="$CARGO_TARGET_DIR/debug/nsn-node"
fi
NSN_NODE=$(cd "$here" && realpath "$NSN_NODE")
export NSN_NODE

share_files_with_chromium
mkdir -p "$to"
cd relay/web
npm_packages
node test/pictures/main.js "$to"
