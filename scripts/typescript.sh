#!/usr/bin/env bash
# Builds the npm packages, and checks their types and lints. Also runs the unit tests of the web player. Needs no
# nsn-node, and takes about a minute.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
. scripts/lib.sh

scripts/setup.sh --npm --tests
for package in relay/web node/js; do
    step "checking $package"
    (
        enter_copy $package
        npm run --silent build
        npm run --silent check
        # The tests of node/js need nodes: scripts/clients.sh runs them.
        [ $package = node/js ] || npm test --silent
    )
done
