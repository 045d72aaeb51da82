#!/usr/bin/env bash
# Builds the package @nsn/types (node/js), and tests client libraries and the programs of
# docs/examples at real nodes, also as their pages show them.
#
#   scripts/clients.sh          polkadot.js, polkadot-api, smoldot, js-libp2p, Subsquid and the examples (three minutes)
#   scripts/clients.sh short    only the guides, and the description of the methods (a minute)
#   scripts/clients.sh users    the client for gossip, and the messages of users (a minute)
#   scripts/clients.sh chat     the chat in Chromium behind nginx; with NSN_RELEASED through a released node (a minute)
#   scripts/clients.sh market   the job market with a restart and a cut, in a network namespace (root; three minutes)
#   scripts/clients.sh accounts [SECONDS]   the benchmark of 500 accounts at one node
#   scripts/clients.sh tools    Sidecar, Subsquid and the Python client read 100 blocks with audit reports (three minutes)
#   scripts/clients.sh --long   also subxt, and a chain of at least 100 blocks (cold: ten minutes)
#
# NSN_NODE selects an existing binary instead of building one.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
. scripts/lib.sh

long=no
case "${1:-}" in
    "" | short | users | accounts) ;;
    chat) scripts/setup.sh --web ;;
    market) scripts/setup.sh --nat ;;
    tools) scripts/setup.sh --chain-tools ;;
    --long) long=yes ;;
    *) die "unknown argument $1" "Usage: scripts/clients.sh [short | users | chat | market | accounts | tools | --long]" ;;
esac
scripts/setup.sh --npm
nsn_env
if [ -z "${NSN_NODE:-}" ]; then
    announce_build nsn-node
    cargo build --locked -p nsn-node
    export NSN_NODE="$CARGO_TARGET_DIR/debug/nsn-node"
fi
if [ $long = yes ]; then
    step "building a client with subxt (cold: four minutes)"
    # Other steps run nodes with time limits meanwhile.
    nice -n 19 cargo build --locked --manifest-path scripts/subxt/Cargo.toml --target-dir "$NSN_CACHE/subxt"
    export NSN_SUBXT="$NSN_CACHE/subxt/debug/nsn-subxt" NSN_BLOCKS=100
fi

cd node/js
# Other steps may be building or using it.
flock . npm run --silent build
case "${1:-}" in
    users) exec node --test --test-reporter=spec test/users.js ;;
    chat) PATH="$PATH:/usr/sbin" exec node --test --test-reporter=spec test/chat.js ;;
    accounts) exec node test/accounts.js ${2:+"$2"} ;;
    market)
        NSN_ISOLATED=1 PATH="$PATH:/usr/sbin:/sbin" exec unshare --net --pid --fork --kill-child --mount-proc \
            sh -c 'ip link set lo up && node --test --test-reporter=spec test/market.js'
        ;;
esac
[ "${1:-}" != tools ] || NSN_CHAIN_TOOLS="$NSN_CACHE/chain-tools" exec node --test --test-reporter=spec test/tools.js
if [ "${1:-}" = short ]; then
    node_tests test/main.js \
        'example bind.js binds a relay' \
        'methods answer as described' \
        'misspelt parameters are refused by name'
    exec ../../scripts/documents.py dapps-guide dapps-overlay dapps-chat
fi

# All three wait for blocks most of the time.
../../scripts/documents.py dapps dapps-guide dapps-overlay dapps-chat dapps-market &
pages=$!
node --test --test-reporter=spec test/indexer.js &
indexer=$!

status=0
npm test --silent || status=1
wait $pages || status=1
wait $indexer || status=1
exit $status
