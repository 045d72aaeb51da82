#!/usr/bin/env bash
# Tests the player for web pages, relay/web, in browsers. scripts/typescript.sh has its types and unit tests.
#
#   scripts/web.sh               in Chromium (two minutes)
#   scripts/web.sh short         only uploading and watching, in Chromium (half a minute)
#   scripts/web.sh --long        also in Firefox, WebKitGTK and the imitation of an iPhone
#   scripts/web.sh adaptation    only one run of the benchmark of qualities on changing lines
#   scripts/web.sh films         only the conversion and playback of generated films (five minutes). NSN_FILMS is the
#                                number of seeds, NSN_SEED the first one, and NSN_FFMPEG the folder of another ffmpeg
#   scripts/web.sh layout        only each page at the width of a phone and of a desktop. NSN_SCREENSHOTS names a
#                                folder for their pictures
#   scripts/web.sh legacy        only pages that use the modules and the element as version 0.2.0 offered them
#   scripts/web.sh playback      only films and live streams in each player, in Chromium and that imitation
#   scripts/web.sh publish       only `publish()`, gateways and links, with five nodes (two minutes)
#   scripts/web.sh worker        only the upload worker
#   scripts/web.sh worker-short  only one upload through the upload worker
#   scripts/web.sh ways          all ways to publish, against docs/reference/ways.md. Needs root; without it the test is
#                                skipped, or fails if NSN_REQUIRE_NATLAB=1
#
# The films are published with the binary in NSN_NODE, or else come from relays of the tests. With that
# binary, the browsers also use the node's own pages, and films are uploaded.
#
# NSN_BROWSERS chooses other browsers, such as `firefox,webkit,iphone`: with no argument, `--long`, `short`, `films`
# or `playback`.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
. scripts/lib.sh

browsers=chromium
programs=(--web)
case "${1:-}" in
    "" | publish) ;;
    short | adaptation | films | layout | worker | worker-short) programs=(--chromium) ;;
    legacy) programs=(--chromium --browsers) ;;
    ways) programs=(--chromium --browsers --nat) ;;
    --long) browsers=chromium,firefox,webkit,iphone ;;
    playback) browsers=chromium,iphone programs=(--chromium) ;;
    *) die "unknown argument $1" "Usage: scripts/web.sh [short | --long | adaptation | films | layout | legacy | playback | publish | worker | worker-short | ways]" ;;
esac
export NSN_BROWSERS=${NSN_BROWSERS:-$browsers}
[[ ! $NSN_BROWSERS =~ firefox|webkit ]] || programs+=(--browsers)

require_node() {
    [ -x "${NSN_NODE:-}" ] || die "NSN_NODE does not name nsn-node" "scripts/test.sh --only '$1' builds and names it."
}

test_playback() {
    node --test --test-concurrency=1 --test-reporter=spec test/{pages,live}/playback.js
}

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
    adaptation)
        require_node 'changes of quality'
        enter_copy relay/web
        node build.js
        node test/pages/adaptation.js --runs 1
        exit
        ;;
    films)
        require_node 'generated films'
        cd relay/web
        npm_packages
        exec node --test --test-reporter=spec test/films/main.js
        ;;
    layout)
        require_node 'layout of pages'
        cd relay/web
        npm_packages
        exec node --test --test-reporter=spec test/pages/layout.js
        ;;
    legacy)
        require_node 'released web modules'
        enter_copy relay/web
        node build.js
        node --test --test-reporter=spec test/released/legacy.js
        exit
        ;;
    playback)
        require_node playback
        enter_copy relay/web
        node build.js
        test_playback
        exit
        ;;
    worker-short)
        enter_copy relay/web
        npm run --silent pretest:worker
        node_tests test/worker/main.js 'an upload is converted, registered and retired'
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
    require_node 'a browser'
    names=('stock clients get the id of the command, with no proxy' 'refusals come before the body, and leave nothing')
    for browser in ${NSN_BROWSERS//,/ }; do
        names+=("$browser plays a private film of the command")
        [ "$browser" = webkit ] || names+=("$browser uploads across an outage and a reload")
    done
    node_tests test/uploads/main.js "${names[@]}"
    exit
fi

npm run --silent test:browsers
[ -n "${NSN_NODE:-}" ] || exit 0
npm run --silent test:pages
npm run --silent test:uploads
[ "${1:-}" != --long ] || test_playback
