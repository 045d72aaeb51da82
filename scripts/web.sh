#!/usr/bin/env bash
# Tests the player for web pages, relay/web, in browsers. scripts/typescript.sh has its types and unit tests.
#
#   scripts/web.sh               in Chromium (two minutes)
#   scripts/web.sh short         only uploading and watching, in Chromium (half a minute)
#   scripts/web.sh --long        also in Firefox and WebKitGTK
#   scripts/web.sh publish       only `publish()`, gateways and links, with five nodes (two minutes)
#   scripts/web.sh worker        only the upload worker
#   scripts/web.sh worker-short  only one upload through the upload worker
#   scripts/web.sh ways          all ways to publish, against docs/reference/ways.md. Needs root; without it the test is
#                                skipped, or fails if NSN_REQUIRE_NATLAB=1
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
    short | worker | worker-short) programs=(--chromium) ;;
    ways) programs=(--chromium --browsers --nat) ;;
    --long) browsers=chromium,firefox,webkit programs+=(--browsers) ;;
    *) die "unknown argument $1" "Usage: scripts/web.sh [short | --long | publish | worker | worker-short | ways]" ;;
esac

if [ "${1:-}" = ways ] && ! unshare --net --mount --pid --fork --mount-proc true 2>/dev/null; then
    reason="the test of the ways to publish needs root and network namespaces"
    [ "${NSN_REQUIRE_NATLAB:-}" != 1 ] || die "$reason" "NSN_REQUIRE_NATLAB=1 makes this an error."
    say "SKIPPED: $reason"
    exit
fi

scripts/setup.sh "${programs[@]}"
share_files_with_chromium
case "${1:-}" in
    publish | worker)
        enter_copy relay/web
        npm run --silent "test:$1"
        exit
        ;;
    worker-short)
        enter_copy relay/web
        npm run --silent pretest:worker
        NODE_OPTIONS=--experimental-websocket node_tests test/worker/main.js 'an upload is converted, registered and retired'
        exit
        ;;
    ways)
        manual=$PWD/docs
        enter_copy relay/web
        cp -r "$manual" ../..
        PATH="$PATH:/usr/sbin:/sbin" npm run --silent test:ways
        exit
        ;;
esac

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
