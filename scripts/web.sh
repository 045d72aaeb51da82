#!/usr/bin/env bash
# Tests the player for web pages, relay/web, in browsers. scripts/typescript.sh has its types and unit tests.
#
#   scripts/web.sh          in Chromium (two minutes)
#   scripts/web.sh short    only uploading and watching, in Chromium (half a minute)
#   scripts/web.sh --long   also in Firefox and WebKitGTK
#   scripts/web.sh publish  only `publish()`, gateways and links, with five nodes (two minutes)
#
# The films are published with the binary in NSN_NODE, or else come from relays of the tests. With that
# binary, the browsers also use the node's own pages, and films are uploaded.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
. scripts/lib.sh

browsers=chromium
programs=(--web)
case "${1:-}" in
    "" | publish) ;;
    short) programs=(--chromium) ;;
    --long) browsers=chromium,firefox,webkit programs+=(--browsers) ;;
    *) die "unknown argument $1" "Usage: scripts/web.sh [short | --long | publish]" ;;
esac
scripts/setup.sh "${programs[@]}"
share_files_with_chromium
if [ "${1:-}" = publish ]; then
    enter_copy relay/web
    npm run --silent test:publish
    exit
fi
cd relay/web
npm_packages
if [ "${1:-}" = short ]; then
    [ -x "${NSN_NODE:-}" ] || die "NSN_NODE does not name nsn-node" "scripts/test.sh --only 'a browser' builds and names it."
    NSN_BROWSERS=$browsers node_tests test/uploads/main.js \
        'stock clients get the id of the command, with no proxy' \
        'refusals come before the body, and leave nothing' \
        'chromium uploads across an outage and a reload' \
        'chromium plays a private film of the command'
    exit
fi
NSN_BROWSERS=$browsers npm run --silent test:browsers
[[ -z ${NSN_NODE:-} ]] || NSN_BROWSERS=$browsers npm run --silent test:pages
[[ -z ${NSN_NODE:-} ]] || NSN_BROWSERS=$browsers npm run --silent test:uploads
