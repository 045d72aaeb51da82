#!/usr/bin/env bash
# Soak test: measures memory, file descriptors and latency of nodes under load for hours.
#
#   scripts/soak.sh [--hours H]
#
# Runs a validator that is also the super-node, a relay with a small cache, and a second relay that
# is killed and restarted in each round. Players read films over HTTP and HTTPS, pause, seek and leave, and
# new content is published every few minutes. Each round also has a live stream that ends as a film, and an upload.
# A fourth node runs only the chain; its memory growth is subtracted
# from that of the others. Prints one JSON object per line on standard output, in the format of
# scripts/bench.sh, and progress on standard error. The test fails if a node exits unexpectedly or logs
# an error, if a film, a stream or an upload does not arrive, or if a player stalls. Growth beyond its target is no
# error. Use `--hours 0.2` for a quick check, and 2.5 hours for a run that sees the database's log flushed twice.
#
# NSN_NODE and NSN_LOAD select the programs nsn-node and nsn-load instead of building them.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
. scripts/lib.sh

hours=1
while [ $# -gt 0 ]; do
    case "$1" in
        --hours)
            hours=${2:?"--hours wants a number"}
            [[ $hours =~ ^[0-9]+(\.[0-9]+)?$ ]] || die "--hours wants a number, not $hours"
            shift
            ;;
        -h | --help)
            sed -n '2,/^set /s/^# \{0,1\}//p' "$0"
            exit
            ;;
        *) die "unknown argument $1" "Usage: scripts/soak.sh [--hours H]" ;;
    esac
    shift
done

# It has a block each second, so that the trie cache fills three times as soon as on a real network.
chain=dev-fast
# Length of a round in seconds. At its end, the second relay is stopped.
round=60
# Number of rounds between two publications.
publish_every=3
# Size of a relay's caches on disk and in memory, and maximum number of open files. They are small,
# so that they are full before the measurement of growth begins, and the relay evicts.
cache=256MiB
memory=$((64 * 1024 * 1024))
open_files=32
content_bytes=$((24 * 1024 * 1024))
upload_bytes=$((8 * 1024 * 1024))
# Seconds of each live stream, and how many of them its viewer must get.
live_seconds=40
live_watched=25
# Number of contents to choose from.
newest=16
seconds=$(awk -v h="$hours" 'BEGIN { printf "%d", h * 3600 }')
[ "$seconds" -ge $((6 * round)) ] || die "--hours is too small" "0.1 hours at least."

scripts/setup.sh --web
nsn_env
node=${NSN_NODE:-}
load=${NSN_LOAD:-}
if [ -z "$node" ] || [ -z "$load" ]; then
    step "building in release (cold: about an hour on 2 cores)"
    # The same selection as in scripts/bench.sh, so that both share one build of the dependencies.
    programs=(--bin nsn-load)
    [ -n "$node" ] || programs+=(--bin nsn-node)
    cargo build --workspace --release --locked --bench web "${programs[@]}"
    node=${node:-$CARGO_TARGET_DIR/release/nsn-node}
    load=${load:-$CARGO_TARGET_DIR/release/nsn-load}
fi
[ -x "$node" ] || die "not an executable: $node"
[ -x "$load" ] || die "not an executable: $load"

dir=$(mktemp -d "${TMPDIR:-/tmp}/nsn-soak.XXXXXX")
declare -A pid=()
players=

cleanup() {
    local status=$1
    trap - EXIT INT TERM
    [ -z "$players" ] || kill "$players" 2>/dev/null || true
    if [ ${#pid[@]} -gt 0 ]; then
        kill "${pid[@]}" 2>/dev/null || true
        wait "${pid[@]}" 2>/dev/null || true
    fi
    if [ "$status" = 0 ]; then
        rm -rf "$dir"
    else
        say "logs and samples are kept in $dir"
    fi
    exit "$status"
}
trap 'cleanup $?' EXIT
trap 'cleanup 130' INT TERM

take_port() {
    printf -v "$1" %s "$(scripts/ports.py 1)"
}

declare -A rpc=() p2p=() overlay=() shards=() peer=()
take_port http
take_port https
take_port uploads
take_port rtmp
for name in validator relay second bare; do
    for kind in rpc p2p overlay shards; do take_port "$kind[$name]"; done
    "$node" key generate-node-key --file "$dir/$name.key" 2>/dev/null
    peer[$name]=$("$node" key inspect-node-key --file "$dir/$name.key")
done

# Starts the node $1 with the given options, and appends to its log. The chain's caches have their default sizes.
start() {
    local name=$1
    shift
    "$node" --chain "$chain" --name "$name" --base-path "$dir/$name" --node-key-file "$dir/$name.key" \
        --port "${p2p[$name]}" --rpc-port "${rpc[$name]}" --no-prometheus --no-mdns --no-telemetry \
        --detailed-log-output --nsn-config "$dir/$name.toml" \
        --overlay-listen-addr "/ip4/127.0.0.1/udp/${overlay[$name]}/quic-v1" \
        --overlay-listen-addr "/ip4/127.0.0.1/tcp/${overlay[$name]}" \
        --shard-listen-addr "127.0.0.1:${shards[$name]}" "$@" >>"$dir/$name.log" 2>&1 &
    pid[$name]=$!
}

start_relay() {
    start "$1" --relay --relay-cache-size "$cache" \
        --bootnodes "/ip4/127.0.0.1/tcp/${p2p[validator]}/p2p/${peer[validator]}" \
        --overlay-bootnodes "/ip4/127.0.0.1/udp/${overlay[validator]}/quic-v1/p2p/${peer[validator]}"
}

# Retries a command for 30 s, since the services start after the RPC.
try() {
    local what=$1 tries=0
    shift
    until output=$("$@" 2>"$dir/last-error"); do
        tries=$((tries + 1))
        if [ $tries -gt 150 ]; then
            cat "$dir/last-error" >&2
            die "$what failed" "The logs are in $dir."
        fi
        sleep 0.2
    done
}

publish() {
    head -c "$content_bytes" /dev/urandom >"$dir/new.bin"
    try "publishing" "$node" content publish "$dir/new.bin" --rpc-url "http://127.0.0.1:${rpc[validator]}"
    contents+=("$(printf '%s\n' "$output" | tail -n 1)")
    [ ${#contents[@]} -le $newest ] || contents=("${contents[@]: -$newest}")
}

# Uploads a new film, fetches it through the relay, and removes it.
upload() {
    local id
    head -c "$upload_bytes" /dev/urandom >"$dir/upload.bin"
    id=$(curl -fsS -m "$round" --oauth2-bearer "$token" -T "$dir/upload.bin" "http://127.0.0.1:$uploads/v1/uploads/" | tail -n 1)
    curl -fsS -m "$round" "http://127.0.0.1:$http/v1/content/$id" | cmp - "$dir/upload.bin"
    curl -fsS -m "$round" --oauth2-bearer "$token" -X DELETE "http://127.0.0.1:$uploads/v1/uploads/films/$id"
}

# Sends a live stream, watches it at the relay, and waits for its film.
stream() {
    ffmpeg -nostdin -v error -re -stream_loop -1 -i scripts/media/sample.mp4 -t $live_seconds -c copy \
        -f flv "rtmp://127.0.0.1:$rtmp/live" &
    sleep 5
    timeout "$round" ffmpeg -nostdin -v error -y -i "http://127.0.0.1:$http/v1/live/$channel.mp4" -t $live_watched -c copy "$dir/live.mp4"
    ffprobe -v error -show_entries format=duration -of csv=p=0 "$dir/live.mp4" | jq -e ". > $live_watched - 1" >/dev/null
    wait $!

    kill -USR1 "${pid[sender]}"
    try "the film of the live stream" has_film_of_each_round
}

has_film_of_each_round() {
    [ "$(grep -cEx '[0-9a-f]{64}' "$dir/sender.log")" = "$rounds" ]
}

at() {
    printf '/ip4/127.0.0.1/udp/%s/quic-v1/p2p/%s' "${shards[$1]}" "${peer[$1]}"
}

# Records time, anonymous memory in MB, open file descriptors and round of the long-running nodes.
sample() {
    local name anon fds
    for name in validator relay bare; do
        kill -0 "${pid[$name]}" 2>/dev/null || die "the $name exited unexpectedly" "Its log is $dir/$name.log."
        anon=$(awk '/^RssAnon/ { printf "%.2f", $2 / 1024 }' "/proc/${pid[$name]}/status")
        fds=$(find "/proc/${pid[$name]}/fd" -maxdepth 1 2>/dev/null | wc -l)
        printf '%s %s %s %s\n' $((SECONDS - began)) "$anon" "$fds" "$rounds" >>"$dir/$name.samples"
    done
}

printf '[req]\ndistinguished_name = subject\nx509_extensions = names\n[subject]\n[names]\nsubjectAltName = DNS:localhost\n' \
    >"$dir/certificate.cnf"
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -days 30 -subj /CN=localhost \
    -config "$dir/certificate.cnf" -keyout "$dir/key.pem" -out "$dir/certificate.pem" 2>/dev/null
for name in validator relay second bare; do
    printf '[shards.cache]\nmemory = %s\n[shards.store]\nopen_files = %s\n' "$memory" "$open_files" \
        >"$dir/$name.toml"
done
printf '[http]\ncertificate = "%s"\nkey = "%s"\nlisten_addr = "127.0.0.1:%s"\nhttps_listen_addr = "127.0.0.1:%s"\n' \
    "$dir/certificate.pem" "$dir/key.pem" "$http" "$https" >>"$dir/relay.toml"
printf '[http]\nlisten_addr = "127.0.0.1:%s"\nupload.room = "1GiB"\n' "$uploads" >>"$dir/validator.toml"
# All nodes begin with copies of one database. A database keeps what is not in its files yet in tables that
# double when they are full, and a random salt decides when. With the same salt, the tables of all nodes double
# at the same block, so that their growth can be subtracted.
"$node" export-state --chain "$chain" --base-path "$dir/bare" >/dev/null 2>"$dir/bare.log"
for name in validator relay second; do
    cp -r "$dir/bare" "$dir/$name"
done
step "starting a validator and two relays"
start validator --alice --validator --force-authoring --super-node
try "the first JSON-RPC call" "$node" content list --rpc-url "http://127.0.0.1:${rpc[validator]}"
start_relay relay
start_relay second
start bare --no-overlay --bootnodes "/ip4/127.0.0.1/tcp/${p2p[validator]}/p2p/${peer[validator]}"
contents=()
publish
try "the first fetch" "$node" content get "${contents[0]}" --from "$(at relay)" -o "$dir/fetched.bin"
cmp "$dir/new.bin" "$dir/fetched.bin" || die "the bytes differ" "This must never happen: please report it."

token=$("$node" upload invite soak --json --rpc "http://127.0.0.1:${rpc[validator]}" | jq -r .token)
echo //Alice >"$dir/account.key"
env -C "$dir" "$(realpath "$node")" live --account account.key --listen "127.0.0.1:$rtmp" --rpc "http://127.0.0.1:${rpc[validator]}" \
    >"$dir/sender.log" 2>&1 &
pid[sender]=$!
try "creating the channel" grep -Po '/channel/\K\w+' "$dir/sender.log"
channel=$output

began=$SECONDS
rounds=0
kills=0
while [ $((SECONDS - began)) -lt "$seconds" ]; do
    rounds=$((rounds + 1))
    if [ $((rounds % publish_every)) = 0 ]; then publish; fi
    content=${contents[$((RANDOM % ${#contents[@]}))]}
    step "round $rounds of about $(((seconds + round - 1) / round))"
    round_at=$((SECONDS - began))
    "$load" play --url "http://127.0.0.1:$http/v1/content/$content" --url "https://localhost:$https/v1/content/$content" \
        --ca "$dir/certificate.pem" --players 40 --ramp 20 --act-every 5 --duration $((round - 8)) \
        >"$dir/players.jsonl" 2>>"$dir/load.err" &
    players=$!
    stream &
    pid[stream]=$!
    upload &
    pid[upload]=$!
    while kill -0 $players 2>/dev/null; do
        sample
        sleep 5
    done
    wait $players || die "the load generator failed" "See $dir/load.err."
    players=
    wait "${pid[stream]}" || die "the live stream did not arrive" "See $dir/sender.log."
    wait "${pid[upload]}" || die "the upload did not arrive" "See $dir/validator.log."
    unset 'pid[stream]' 'pid[upload]'
    tail -n 1 "$dir/players.jsonl" >"$dir/summary"
    jq -e '.bytes_each.min > 0' "$dir/summary" >/dev/null ||
        die "some players received nothing" "See their errors in $dir/players.jsonl."
    sample
    jq -r --arg at "$round_at" '[$at, .first_byte_ms.p50, .first_byte_ms.p99, .stalls, .failed] | join(" ")' \
        "$dir/summary" >>"$dir/rounds"
    # The second relay has to serve content, and is then stopped, alternately with SIGTERM and
    # SIGKILL.
    try "fetching through the second relay" \
        "$node" content get "$content" --from "$(at second)" -o "$dir/second.bin"
    rm -f "$dir/second.bin"
    signal=TERM
    [ $((rounds % 2)) = 0 ] || signal=KILL
    kill -"$signal" "${pid[second]}"
    wait "${pid[second]}" 2>/dev/null || true
    kills=$((kills + 1))
    start_relay second
done
sample

# Number of errors and panics in the logs, including that of the second relay.
errors=$(cat "$dir/validator.log" "$dir/relay.log" "$dir/second.log" | grep -cE ' ERROR | panicked at ' || true)

# The most frequent log messages that match $1 in the given logs, as JSON.
kinds() {
    local word=$1
    shift
    { grep -hE "$word" "$@" || true; } |
        sed -E "s/^.*($word) *//; s/[0-9a-zA-Z]{20,}/ID/g; s/[0-9.]+/N/g" | sort | uniq -c | sort -rn |
        head -n 10 | jq -R . | jq -sc .
}
failures=$(kinds ' ERROR | panicked at ' "$dir/validator.log" "$dir/relay.log" "$dir/second.log")
warnings=$(kinds ' WARN ' "$dir/validator.log" "$dir/relay.log")

result() {
    jq -cn --arg bench "$1" --argjson value "$2" --arg unit "$3" --argjson target "$4" --argjson detail "$5" \
        '{bench: $bench, value: $value, unit: $unit, better: "lower", target: $target, detail: $detail}'
}

scripts/growth.py "$dir"
read -r stalls failed < <(awk '{ stalls += $4; failed += $5 } END { print stalls + 0, failed + 0 }' "$dir/rounds")
result soak.stalls "$stalls" "stalls" 0 "{\"failed\": $failed}"
result soak.errors "$errors" "errors in the logs" 0 \
    "$(jq -cn --argjson warnings "$warnings" --argjson kills "$kills" --argjson errors "$failures" \
        '{restarts_of_the_second_relay: $kills, errors: $errors, warnings: $warnings}')"
[ $((stalls + failed + errors)) = 0 ] || die "$stalls stalls, $failed failed players, $errors errors in the logs"
