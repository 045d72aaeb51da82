#!/usr/bin/env bash
# Tests the alerts and dashboards of this folder: the rules with series that promtool makes up, and both with
# real nodes, Prometheus and Alertmanager. Takes two and a half minutes.
#
# NSN_NODE selects an existing binary instead of building one.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
. scripts/lib.sh

[ $# = 0 ] || die "unknown argument $1" "Usage: scripts/monitoring/test.sh"
scripts/setup.sh --monitoring
nsn_env
node=${NSN_NODE:-}
if [ -z "$node" ]; then
    step "building nsn-node (cold: about 30 minutes on 2 cores, warm: seconds)"
    cargo build --locked -p nsn-node
    node="$CARGO_TARGET_DIR/debug/nsn-node"
fi
[ -x "$node" ] || die "not an executable: $node"

scripts/monitoring/dashboards.py --check
promtool check config scripts/monitoring/prometheus.yml
promtool test rules scripts/monitoring/nsn.rules.test.yml
step "damaging a film and stopping a validator, until the alerts fire (a minute and a half)"
scripts/monitoring/live.py "$node"
step "stopping the relays of two machines, and starting one again (half a minute)"
scripts/monitoring/machines.py "$node"
