#!/usr/bin/env bash
# Runs zombienet tests with native processes.
#
#   scripts/zombienet.sh                the four tests below, in sequence
#   scripts/zombienet.sh main-job       a viewer fetches a video from a super-node through a relay
#   scripts/zombienet.sh reputation     audits reach the relays of films that storage nodes keep
#   scripts/zombienet.sh relays         relays of a group find a super-node and serve its video
#   scripts/zombienet.sh audits         a super-node that sends wrong bytes loses reputation by audits
#   scripts/zombienet.sh referee        a referee scores two workers, and a reader of gossip reconnects
#   scripts/zombienet.sh example        the chain of node/example, which is built first (five minutes more)
#   scripts/zombienet.sh FILE.zndsl     any other test; zombienet/README.md describes the variables
#   scripts/zombienet.sh --keep ...     keep the nodes' data and logs after a success
#
# Installs zombienet and builds the node if necessary. NSN_NODE selects an existing binary instead.
# Without building, main-job and relays take less than a minute each, audits four, reputation ten.
set -euo pipefail
caller=$PWD
cd "$(dirname "${BASH_SOURCE[0]}")/.."
. scripts/lib.sh

keep=no
tests=()
for argument in "$@"; do
    case "$argument" in
        --keep) keep=yes ;;
        main-job | relays | audits | reputation | referee | example) tests+=("zombienet/$argument.zndsl") ;;
        *.zndsl)
            [[ -e $argument || $argument == /* ]] || argument=$caller/$argument
            tests+=("$argument")
            ;;
        *) die "unknown argument $argument" \
            "Usage: scripts/zombienet.sh [--keep] [main-job | relays | audits | reputation | referee | example | FILE.zndsl]..." ;;
    esac
done
[ ${#tests[@]} -gt 0 ] || tests=(zombienet/{main-job,relays,audits,reputation}.zndsl)
for test in "${tests[@]}"; do
    [ -r "$test" ] || die "cannot read $test"
done

scripts/setup.sh --zombienet
nsn_env
# Cargo's selection for the example chain. It matches the build of nsn-node, here or in scripts/test.sh, so
# that no dependency is compiled again.
selection=(--workspace --all-targets)
if [ -z "${NSN_NODE:-}" ]; then
    selection=(-p nsn-node -p example-node)
    announce_build nsn-node
    cargo build --locked -p nsn-node
    NSN_NODE="$CARGO_TARGET_DIR/debug/nsn-node"
fi
[ -x "$NSN_NODE" ] || die "not an executable: $NSN_NODE"

if [[ " ${tests[*]} " == *" zombienet/example.zndsl "* ]]; then
    step "building example-node and its runtime"
    env -u SKIP_EXAMPLE_RUNTIME_WASM_BUILD nice -n 19 cargo build --locked "${selection[@]}"
    export NSN_EXAMPLE_NODE="$CARGO_TARGET_DIR/debug/example-node"
fi

# Variables used in the network files and scripts.
export NSN_NODE
export NSN_SAMPLE="$PWD/scripts/media/sample.mp4"
NSN_SAMPLE_LEN=$(wc -c <"$NSN_SAMPLE")
export NSN_SAMPLE_LEN
export NSN_NO_WARMING="$PWD/zombienet/no-prefetch.toml"
export NSN_SMALL_RELAY="$PWD/zombienet/small-relay.toml"

top=$(mktemp -d "${TMPDIR:-/tmp}/nsn-zombienet.XXXXXX")

dir=
log=
zombienet=
shown=0

# Stops the network by its process group, since `zombienet test` leaves its nodes running after a
# signal.
end_network() {
    [ -n "$zombienet" ] || return 0
    kill -TERM -- "-$zombienet" 2>/dev/null || true
    local tries=0
    while kill -0 -- "-$zombienet" 2>/dev/null && [ $tries -lt 50 ]; do
        sleep 0.1
        tries=$((tries + 1))
    done
    kill -KILL -- "-$zombienet" 2>/dev/null || true
    wait "$zombienet" 2>/dev/null || true
    zombienet=
}

finish() {
    local status=$1
    trap - EXIT INT TERM
    end_network
    if [ "$status" = 0 ] && [ $keep = no ]; then
        rm -rf "$top"
    else
        say "logs: $top/*/zombienet.log and $top/*/network/*.log"
    fi
    exit "$status"
}
trap 'finish $?' EXIT
trap 'say stopped; finish 130' INT TERM

# Zombienet's log without colours and table borders.
plain_log() {
    sed 's/\x1b\[[0-9;]*m//g; s/^│ *//; s/ *│ *$//' "$log" 2>/dev/null
}

# Prints the results of new assertions, one per line.
show_results() {
    local results
    results=$(plain_log | grep -ao '[✅❌] .*' | grep -v 'of your test failed' |
        tail -n +$((shown + 1))) || true
    [ -n "$results" ] || return 0
    printf '%s\n' "$results" | sed 's/^✅/  passed:/; s/^❌/  FAILED:/' >&2
    shown=$((shown + $(printf '%s\n' "$results" | wc -l)))
}

# Sets the variables for ports and for the overlay's bootnode that the network file $1 contains.
set_variables() {
    local network=$1 names ports name key="$dir/bob.key"
    names=$(grep -oE 'NSN_[A-Z0-9_]+_(OVERLAY|SHARDS)' "$network" | sort -u) || true
    # shellcheck disable=SC2086 # a list of words
    set -- $names
    read -r -a ports < <(scripts/ports.py $#)
    for name in "$@"; do
        export "$name=${ports[0]}"
        ports=("${ports[@]:1}")
    done
    grep -q NSN_BOOTNODE "$network" || return 0
    [[ $names == *NSN_BOB_OVERLAY* ]] || die "{{NSN_BOOTNODE}} in $network is the overlay address of \
the node bob, which does not listen on the port {{NSN_BOB_OVERLAY}}" "See zombienet/audits.toml."
    # Zombienet uses the SHA-256 of a node's name as its key, so the PeerId is known before the start.
    printf bob | sha256sum | cut -d' ' -f1 >"$key"
    NSN_BOOTNODE="/ip4/127.0.0.1/tcp/$NSN_BOB_OVERLAY/p2p/$("$NSN_NODE" key inspect-node-key --file "$key")"
    export NSN_BOOTNODE
}

# Starts the network of the test $1 and checks its assertions.
run_test() {
    local test=$1 status=0 asserted passed network
    dir="$top/$(basename "$test" .zndsl)"
    log="$dir/zombienet.log"
    shown=0
    mkdir -p "$dir"
    network=$(sed -n 's/^Network: *//p' "$test" | tr -d '\r')
    case $network in
        "") die "$test names no network file" "Add a line such as: Network: ./my-network.toml" ;;
        /*) ;;
        *) network="$(dirname "$test")/$network" ;;
    esac
    [ -r "$network" ] || die "cannot read $network, the network file of $test"
    set_variables "$network"

    step "starting the network and running $test"
    # set -m gives the network its own process group, so that all of its processes can be stopped.
    set -m
    "$(zombienet_dir)/node_modules/.bin/zombienet" --provider native --dir "$dir/network" --force \
        test "$test" >"$log" 2>&1 </dev/null &
    zombienet=$!
    set +m
    while kill -0 "$zombienet" 2>/dev/null; do
        show_results
        sleep 1
    done
    wait "$zombienet" || status=$?
    show_results

    asserted=$(grep -vE '^(Description|Network|Creds):' "$test" | grep -cE '^[A-Za-z0-9_-]+: ') || true
    passed=$(grep -ac '✅' "$log") || true
    if [ $status != 0 ] || [ "$passed" != "$asserted" ]; then
        # Errors of zombienet and the test scripts, or the nodes' logs if no assertion was checked.
        plain_log | grep -aE 'Error.*:.*[a-z]' | grep -v 'fetching metrics' | tail -n 10 >&2 || true
        [ $shown -gt 0 ] || tail -n 5 "$dir"/network/*.log >&2 2>/dev/null || true
        die "$passed of $asserted assertions of $test passed" "See the logs."
    fi
    step "all $asserted assertions passed"
    # Stops remaining processes before the next test.
    end_network
}

for test in "${tests[@]}"; do
    run_test "$test"
done
