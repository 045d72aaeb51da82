#!/usr/bin/env bash
# Starts a local network of two nodes, a validator that is also the super-node, and a relay.
# Publishes a sample video, fetches it through the relay, compares the bytes, and shows the overlay at
# work. Keeps the nodes running until Ctrl-C, unless `--once` is given.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
. scripts/lib.sh

began=$(date +%s%N)
once=no
case "${1:-}" in
    "") ;;
    --once) once=yes ;;
    *) die "unknown argument $1" "Usage: scripts/run.sh [--once]" ;;
esac

# NSN_NODE selects an existing binary instead of building one.
node=${NSN_NODE:-}
if [ -z "$node" ]; then
    scripts/setup.sh --build
    nsn_env
    announce_build nsn-node
    cargo build --locked -p nsn-node
    node="$CARGO_TARGET_DIR/debug/nsn-node"
fi
[ -x "$node" ] || die "not an executable: $node"
sample="$PWD/scripts/media/sample.mp4"

# Seconds since the start of this script, with one decimal.
passed() {
    local tenths=$((($(date +%s%N) - began) / 100000000))
    printf '%d.%d' $((tenths / 10)) $((tenths % 10))
}

dir=$(mktemp -d "${TMPDIR:-/tmp}/nsn-run.XXXXXX")
pids=()

# Stops both nodes by process id and waits for them. They drain first, which takes a second or two.
cleanup() {
    trap - EXIT INT TERM
    if [ ${#pids[@]} -gt 0 ]; then
        say "stopping both nodes"
        kill "${pids[@]}" 2>/dev/null || true
        wait "${pids[@]}" 2>/dev/null || true
    fi
    if [ "$1" = 0 ]; then
        rm -rf "$dir"
    else
        say "logs are kept in $dir"
    fi
    exit "$1"
}
trap 'cleanup $?' EXIT
# Exit status on a signal; 0 once both nodes are running and the user stops them.
on_signal=130
trap 'cleanup $on_signal' INT TERM

# Whether a TCP or UDP port is in use, according to /proc/net.
in_use() {
    local hex
    hex=$(printf ':%04X' "$1")
    awk -v port="$hex" 'substr($2, length($2) - 4) == port { found = 1 } END { exit !found }' \
        /proc/net/tcp /proc/net/tcp6 /proc/net/udp /proc/net/udp6 2>/dev/null
}

# Sets the variable $1 to the first free port from $2 on that this script has not assigned yet.
given=" "
take_port() {
    local port=$2
    while in_use "$port" || [[ $given == *" $port "* ]]; do port=$((port + 1)); done
    given+="$port "
    printf -v "$1" %s "$port"
}

# Retries a command for 30 s: the services start after the RPC, and the relay has to find the
# super-node.
try() {
    local what=$1 tries=0
    shift
    until output=$("$@" 2>"$dir/last-error"); do
        tries=$((tries + 1))
        if [ $tries -gt 150 ]; then
            cat "$dir/last-error" >&2
            die "$what failed" "The logs are $dir/validator.log and $dir/relay.log."
        fi
        sleep 0.2
    done
}

# Waits until the log of the node $1, with process id $3, contains the text $2.
wait_log() {
    local name=$1 text=$2 pid=$3 tries=0
    until grep -q "$text" "$dir/$name.log"; do
        tries=$((tries + 1))
        if ! kill -0 "$pid" 2>/dev/null || [ $tries -gt 1200 ]; then
            tail -n 20 "$dir/$name.log" >&2
            die "the $name did not start" "See its log above."
        fi
        sleep 0.05
    done
}

# Prints the first value of the field $1 in the JSON on standard input; fails if there is none.
field() {
    grep -oE "\"$1\":(\"[^\"]*\"|[-0-9.]+)" | sed -n '1{s/^[^:]*://; s/"//g; p}'
}

# Prints the field $1 of the validator's answer to the JSON-RPC method $2, with the parameters $3.
ask() {
    curl -sS --noproxy '*' --max-time 10 -H 'Content-Type: application/json' "$rpc" \
        -d "{\"jsonrpc\":\"2.0\",\"id\":1,\"method\":\"$2\",\"params\":[${3:-}]}" | field "$1"
}

# Binds the relay to a test account, and prints what the running nodes say about their overlay.
show_overlay() {
    local relay="\"$r_peer\"" relay_rpc="http://127.0.0.1:$r_rpc" points_before total
    printf '\nThe overlay, as the validator sees it:\n'
    try "listing peers" ask method p2p_v1_natStatus
    echo "  its peer        $(ask peer_id p2p_v1_peers) (the relay), path: $output"
    try "reading the reachability" ask state p2p_v1_natStatus
    echo "  reachability    $output"
    try "finding the film" ask peer_id content_v1_findProviders "\"$id\""
    echo "  the film        provided by $output"

    try "publishing a message" "$node" gossip publish tasks 'demo/hello from the relay' --rpc "$relay_rpc"
    try "delivering the message" ask author p2p_v1_messages '"tasks"'
    echo "  a message       $("$node" gossip follow tasks --count 1 --rpc "$rpc")"

    points_before=$(ask reputation p2p_v1_peer "$relay")
    echo //Ferdie >"$dir/account.key"
    try "binding the relay" "$node" peer bind --key-file "$dir/account.key" --rpc "$relay_rpc"
    try "reading the reputation" ask total p2p_v1_peers
    total=$output
    try "reading the gossip score" ask reputation p2p_v1_peer "$relay"
    echo "  reputation      the relay now has $total on the chain, which raises its points in gossip from $points_before to $output"
}

take_port v_rpc 9944
take_port v_p2p 30333
take_port v_prom 9615
take_port v_overlay 9000
take_port v_shards 9003
take_port r_rpc 9945
take_port r_p2p 30334
take_port r_prom 9616
take_port r_overlay 9010
take_port r_shards 9013

"$node" key generate-node-key --file "$dir/validator.key" 2>/dev/null
"$node" key generate-node-key --file "$dir/relay.key" 2>/dev/null
v_peer=$("$node" key inspect-node-key --file "$dir/validator.key")
r_peer=$("$node" key inspect-node-key --file "$dir/relay.key")

echo 'http.upload.room = "20GiB"' >"$dir/validator.toml"
say "starting the validator, which is also the super-node"
"$node" --chain dev --alice --validator --force-authoring --super-node --name validator \
    --base-path "$dir/validator" --node-key-file "$dir/validator.key" --nsn-config "$dir/validator.toml" \
    --port "$v_p2p" --rpc-port "$v_rpc" --prometheus-port "$v_prom" --no-mdns --no-telemetry \
    --overlay-listen-addr "/ip4/127.0.0.1/udp/$v_overlay/quic-v1" \
    --overlay-listen-addr "/ip4/127.0.0.1/tcp/$v_overlay" \
    --shard-listen-addr "127.0.0.1:$v_shards" >"$dir/validator.log" 2>&1 &
pids+=($!)
# Started in sequence: the first node may have to compile the runtime, which the second reuses.
wait_log validator "Running JSON-RPC server" "${pids[0]}"
rpc="http://127.0.0.1:$v_rpc"
try "the first JSON-RPC call" "$node" content list --rpc-url "$rpc"
say "the validator answers JSON-RPC after $(passed) s; starting the relay"
"$node" --chain dev --relay --name relay \
    --base-path "$dir/relay" --node-key-file "$dir/relay.key" \
    --port "$r_p2p" --rpc-port "$r_rpc" --prometheus-port "$r_prom" --no-mdns --no-telemetry \
    --overlay-listen-addr "/ip4/127.0.0.1/udp/$r_overlay/quic-v1" \
    --overlay-listen-addr "/ip4/127.0.0.1/tcp/$r_overlay" \
    --shard-listen-addr "127.0.0.1:$r_shards" \
    --bootnodes "/ip4/127.0.0.1/tcp/$v_p2p/p2p/$v_peer" \
    >"$dir/relay.log" 2>&1 &
pids+=($!)

wait_log relay "Running JSON-RPC server" "${pids[1]}"

from="/ip4/127.0.0.1/udp/$r_shards/quic-v1/p2p/$r_peer"
say "publishing the sample video on the validator"
try "publishing" "$node" content publish "$sample" --rpc-url "$rpc"
id=$(printf '%s\n' "$output" | tail -n 1)
say "fetching it through the relay"
try "fetching" "$node" content get "$id" --from "$from" -o "$dir/fetched.mp4"
cmp "$sample" "$dir/fetched.mp4" || die "the bytes differ" "This must never happen: please report it."

try "inviting" "$node" upload invite newcomer --rpc "$rpc"
upload=$output

# The address of the relay's films, from its log.
web=$(sed -n 's|.*films of this node: \(http://[^[:space:]]*\).*|\1|p' "$dir/relay.log" | tail -n 1)
cat <<EOT

Success: fetched the video through the relay after $(passed) s, $(wc -c <"$sample") bytes, identical to the original.

  validator and super-node   JSON-RPC http://127.0.0.1:$v_rpc   metrics http://127.0.0.1:$v_prom/metrics
  relay                      JSON-RPC http://127.0.0.1:$r_rpc   metrics http://127.0.0.1:$r_prom/metrics
  the video                  $dir/fetched.mp4
                             content $id
  logs                       $dir/validator.log, $dir/relay.log

Try next:
  $node content publish YOUR_VIDEO --rpc-url $rpc
  $node content get $id --from $from -o again.mp4
  $node content list --rpc-url $rpc
EOT
show_overlay
[ $once = no ] || exit 0
on_signal=0
cat <<EOT

Both nodes keep running. Ctrl-C stops them and removes $dir.

Drop a film of your own here: $upload
The film's page, through the relay: ${web}watch/$id
EOT
wait -n "${pids[@]}" || true
die "a node exited unexpectedly" "See its log in $dir."
