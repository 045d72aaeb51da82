#!/usr/bin/env bash
# Writes docs/settings.md and docs/settings-expert.md, the lists of all settings, from their doc comments.
# Also writes docs/commands.md from the help of the commands.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
. scripts/lib.sh

[ $# = 0 ] || die "unknown argument $1" "Usage: scripts/settings.sh"

# NSN_NODE selects an existing binary instead of building one.
node=${NSN_NODE:-}
if [ -z "$node" ]; then
    scripts/setup.sh --build
    nsn_env
    announce_build nsn-node
    cargo build --locked -p nsn-node
    node="$CARGO_TARGET_DIR/debug/nsn-node"
fi
# In a variable, so that a failure leaves the page as it is.
page=$("$node" config --markdown)
printf '%s\n' "$page" >docs/settings.md
page=$("$node" config --markdown --all)
printf '%s\n' "$page" >docs/settings-expert.md
page=$("$node" config --commands-markdown)
printf '%s\n' "$page" >docs/commands.md
