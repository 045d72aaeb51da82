#!/usr/bin/env bash
# Follows zombienet/README.md in a folder outside the checkout, with plain zombienet and the program in NSN_NODE. Also
# checks that js/metric.js fails where it must.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
. scripts/lib.sh

scripts/setup.sh --zombienet
zombienet=$(zombienet_dir)/node_modules/.bin/zombienet
guide=$PWD/zombienet/README.md
for word in $(jq -r '.. | (strings, (objects | keys[]))' zombienet/js/late-metrics.json); do
    grep -qF "\`$word\`" docs/metrics.md || die "docs/metrics.md lacks $word of zombienet/js/late-metrics.json"
done

folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
HOME=$folder bash -ec "$(sed -n '/^mkdir ~/,/^cp /p' "$guide")"
cd "$folder/my-test"
# As in the repository of a dApp.
echo '{ "type": "module" }' >package.json

sed -n '/^\[relaychain.genesis/,/^]/p' "$guide" >>relays.toml
grep '^[a-z]*: js-script ./js/metric.js' "$guide" >>relays.zndsl
echo 'bob: js-script ./js/scores.js with "alice>=1" within 60 seconds' >>relays.zndsl
right=$(grep -cE '^[a-z]+: ' relays.zndsl)

refused=nsn_p2p_gossipsub_messages_refused_total
wrong=(
    "nsn_p2p_gossipsub_refused_total,==0"
    "$refused,cause=allowance,==0"
    "$refused,topic=tasks,reason=allowence,==0"
    "$refused,topic=tasks,topic=video,==0"
    "$refused"
    "nsn_p2p_connections_established_total,==0"
    "nsn_p2p_connected_peers,>=99"
)
printf 'bob: js-script ./js/metric.js with "%s" within 3 seconds\n' "${wrong[@]}" >>relays.zndsl

# timeout ends the whole process group, with the nodes.
timeout 600 "$zombienet" --provider native --dir "$folder/network" test relays.zndsl >log 2>&1 </dev/null || true
results=$(grep -aoE '(✅|❌) [a-z]+:' log | cut -d' ' -f1 | uniq -c | xargs) || true
if [ "$results" != "$right ✅ ${#wrong[@]} ❌" ]; then
    tail -n 150 log
    die "expected that $right assertions pass and ${#wrong[@]} fail, but got: $results"
fi
echo "$right assertions pass, and ${#wrong[@]} wrong ones fail"
