#!/usr/bin/env bash
# Checks, tests and builds the player for web pages, relay/web.
#
#   scripts/web.sh          types, lints, unit tests, the bundle, and a film in Chromium (a minute)
#   scripts/web.sh --long   also in Firefox and WebKitGTK
#
# The films are published with the binary in NSN_NODE, or else come from relays of the tests. With that
# binary, the browsers also use the node's own pages.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
. scripts/lib.sh

browsers=chromium
programs=(--web)
case "${1:-}" in
    "") ;;
    --long) browsers=chromium,firefox,webkit programs+=(--browsers) ;;
    *) die "unknown argument $1" "Usage: scripts/web.sh [--long]" ;;
esac
scripts/setup.sh "${programs[@]}"
cd relay/web
npm_packages
npm run --silent check
npm test --silent
npm run --silent build
NSN_BROWSERS=$browsers npm run --silent test:browsers
[[ -z ${NSN_NODE:-} ]] || NSN_BROWSERS=$browsers npm run --silent test:pages
