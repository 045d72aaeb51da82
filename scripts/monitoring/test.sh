#!/usr/bin/env bash
# Tests the alerts and dashboards of this folder.
#
#   scripts/monitoring/test.sh           with real nodes, Prometheus and Alertmanager (two minutes)
#   scripts/monitoring/test.sh --rules   the files alone, and the rules with series that promtool makes up
#
# NSN_NODE selects an existing binary instead of building one.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
. scripts/lib.sh

[[ "$*" =~ ^(--rules)?$ ]] || die "unknown argument $*" "Usage: scripts/monitoring/test.sh [--rules]"
scripts/setup.sh --monitoring
if [ $# = 1 ]; then
    scripts/monitoring/dashboards.py --check
    promtool check config scripts/monitoring/prometheus.yml
    exec promtool test rules scripts/monitoring/nsn.rules.test.yml
fi
nsn_env
node=${NSN_NODE:-}
if [ -z "$node" ]; then
    announce_build nsn-node
    cargo build --locked -p nsn-node
    node="$CARGO_TARGET_DIR/debug/nsn-node"
fi
[ -x "$node" ] || die "not an executable: $node"

step "damaging a film and stopping a validator, until the alerts fire (a minute and a half)"
scripts/monitoring/live.py "$node"
step "stopping the relays of two machines, and starting one again (half a minute)"
scripts/monitoring/machines.py "$node"
