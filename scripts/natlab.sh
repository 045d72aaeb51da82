#!/usr/bin/env bash
# Runs nodes behind real NATs on one machine, with network namespaces, nftables, coturn and
# miniupnpd.
#
#   scripts/natlab.sh COMMAND
#
#   selftest            check each kind of NAT, STUN, TURN, port mapping and the fault injection.
#                       Prints one JSON object per line; takes less than a minute
#
#   matrix [CELL ...]   transfer 1 MiB of video between nodes behind each pair of NATs, and print
#                       the time and the type of connection. A CELL is A.B, such as open.symmetric,
#                       or A for a whole row
#     --rtt MS          round trip between the sites; with 0, nsn-line is not needed [default: 100]
#     --no-stun         all STUN servers are down
#     --turn            the nodes use the lab's TURN server; where hole punching is impossible, also
#                       wait until they are connected over TURN
#     --json            print JSON instead of a table
#     --must arrive     fail if a transfer takes more than 20 s
#     --must path       fail if a cell is relayed although its NATs allow a better connection, or has
#                       not ended after two minutes
#     --must best       fail as for `arrive`, and with status 3 if a cell misses its target time or its
#                       best path
#     --parallel N      run N cells of a row concurrently
#     --keep            keep the logs
#
#   times [cold_start] [rebind]
#                       for each kind of NAT, measure the time until a new node is connected, and
#                       until two nodes are connected again after the public address of one changed
#     --kinds KIND,...  only these kinds
#     --brief           stop checking for the old address once it was not returned for 5 s, instead of
#                       after a minute
#     --must arrive     fail if they do not connect, or if the old address is returned after a minute
#     --must target     also fail if a target time is missed
#     --json, --keep    as for matrix
#
#   doctor [KIND ...] [--json] [--keep]
#                       run `nsn-node doctor` behind each kind of NAT, and check its findings and
#                       exit status; takes about a minute
#
#   uplink [CASE ...] [--keep]
#                       relays behind routers: mapped, ds_lite, closed; and changes of the uplink:
#                       route, vpn, sleep, docker, dns. Takes about two minutes
#
#   home [CASE ...] [--long] [--keep]
#                       relays with HTTPS while routers restart and get new addresses: pcp, upnp,
#                       forwarded; and two nodes in one home: neighbours. Takes about three minutes
#
#   reach [CASE ...] [--keep]
#                       nodes with domain names, behind filters for QUIC, and behind odd routers. The
#                       cases names, filters and routers stand for their groups. Takes five minutes
#
#   cloud [--keep]      found a network by the manual on three servers behind 1:1 NATs, which are known
#                       only by names; then change their addresses. Takes nine minutes
#
#   share [ROUND ...] [--keep]
#                       ten viewers beside a greedy one at an uplink of 20 Mbit/s: http, quic,
#                       http_late, quic_late; 40 seconds each
#
#   beside_kubo [KIND ...] [--keep]
#                       the matrix of the four commonest kinds at 100 ms, with this node and with Kubo,
#                       as JSON
#
#   up SITE=KIND ...    create a lab and print its name. A site is a host behind a NAT of this kind:
#                       open, full_cone, port_restricted, symmetric, double, udp_blocked, upnp, cloud;
#                       with IPv6: ipv6, dual_stack, ds_lite
#   down                remove the lab and stop all of its processes
#   exec SITE COMMAND   run a command on the host of a site, on its NAT (SITE.nat), or on `boot`
#   sites               list the sites with their kinds and public addresses
#   counters            print the packet counters of the NATs and faults as JSON
#
#   rebind SITE         change the public address of the site and clear the mappings of its NAT
#   rebind SITE mapping only clear the mappings
#   restart-router SITE restart its miniupnpd, which loses all port mappings
#   kill-stun, revive-stun
#                       stop or resume the answers of the STUN servers
#   loss SITE PERCENT   drop packets in both directions
#   rate SITE KBIT      limit the bandwidth in each direction, in kbit/s
#   delay MS            give each two sites this round trip, once for a lab
#   filter-quic SITE both|out|off
#                       let the site's NAT drop all of QUIC but its handshakes
#   nat64 SITE          make a dual_stack site the lab's NAT64 for 64:ff9b::/96
#
# With several labs, put --lab NAME first. Each lab has the host `boot` at 11.200.0.1 with STUN and
# TURN on port 3478. Needs root and Linux; installs its programs with scripts/setup.sh --natlab. The
# lab has no connection to other networks and does not change the machine's own. Where it cannot
# run, the tests are skipped, or fail if NSN_REQUIRE_NATLAB=1.
# NSN_NODE and NSN_LINE select existing programs nsn-node and nsn-line instead of building them.
set -euo pipefail
natlab=$(realpath "${BASH_SOURCE[0]}")
cd "$(dirname "$natlab")/.."
. scripts/lib.sh
. scripts/natlab/lab.sh
. scripts/natlab/nats.sh
. scripts/natlab/servers.sh
PATH="$PATH:/usr/sbin:/sbin"
# Keeps __pycache__ out of the checkout.
export PYTHONDONTWRITEBYTECODE=1
export PYTHONPATH=$PWD/scripts/lines:$PWD/scripts

usage() {
    sed -n '2,/^set /s/^# \{0,1\}//p' "$natlab"
}

# Whether this machine can run a lab; otherwise sets `reason`.
can_run() {
    reason=
    if [ "$(uname -s)" != Linux ]; then
        reason="network namespaces need Linux, and this is $(uname -s)"
    elif [ "$(id -u)" != 0 ]; then
        reason="creating network namespaces needs root"
    elif ! have ip || ! have nft; then
        reason="ip or nft not found (scripts/setup.sh --natlab installs them)"
    else
        local probe="nsnlab-$$-probe"
        if ! ip netns add "$probe" 2>/dev/null; then
            reason="creating network namespaces is not permitted (a container needs --privileged)"
        else
            # Tests each kernel feature that the lab needs.
            ip netns exec "$probe" nft -f - 2>/dev/null <<RULES ||
                table inet probe {
                    chain postrouting {
                        type nat hook postrouting priority srcnat;
                        meta l4proto udp masquerade fully-random
                    }
                }
                table bridge probe {
                    chain forward {
                        type filter hook forward priority filter;
                        numgen random mod 100 < 1 drop
                    }
                }
RULES
                reason="the kernel does not support NAT with nftables, or nftables for bridges"
            ip link add name a netns "$probe" type veth peer name b netns "$probe" 2>/dev/null ||
                reason="the kernel does not support veth"
            ip netns delete "$probe"
        fi
    fi
    [ -z "$reason" ]
}

# Exits if the lab cannot run: successfully, unless NSN_REQUIRE_NATLAB=1.
skip_or_fail() {
    [ "${NSN_REQUIRE_NATLAB:-}" != 1 ] ||
        die "the NAT lab cannot run on this machine: $reason" "NSN_REQUIRE_NATLAB=1 makes this an error."
    say "SKIPPED: the NAT lab cannot run on this machine: $reason"
    exit 0
}

# Runs a Python test in the background, so that signals are handled at once.
measuring=
measure() {
    local status=0
    python3 "$@" &
    measuring=$!
    wait "$measuring" || status=$?
    measuring=
    return $status
}

finish() {
    trap - EXIT
    # A second Ctrl-C must not interrupt the cleanup.
    trap '' INT TERM HUP
    [ -z "$measuring" ] || kill "$measuring" 2>/dev/null || true
    end_lab
    [ -z "$measuring" ] || wait "$measuring" || true
    exit "$1"
}

# Creates a lab with the sites $@ (NAME=KIND), which is removed when this process exits.
make_lab() {
    local site
    remove_leftovers
    trap 'finish $?' EXIT
    trap 'exit 130' INT TERM HUP
    begin_lab "$owned"
    make_internet
    for site in "$@"; do
        [[ $site == *=* ]] || die "expected NAME=KIND, got $site" "Kinds: $kinds"
        add_site "${site%%=*}" "${site#*=}"
    done
    start_coturn
}

# Prints the machine's network configuration, which a lab must not change.
machine() {
    ip -o link show | cut -d: -f2
    ip -o -4 address show | awk '{ print $2, $4 }'
    ip route show table all
    nft list ruleset
    cat /proc/sys/net/ipv4/ip_forward
}

owned=
named=
if [ "${1:-}" = --lab ]; then
    named=${2:?"--lab wants a name"}
    shift 2
fi
command=${1:-}
[ $# -eq 0 ] || shift

case "$command" in
    selftest | matrix | times | doctor | uplink | home | reach | cloud | share | beside_kubo)
        # Installs missing programs, and checks again.
        can_run || [ "$(id -u)" != 0 ] || { scripts/setup.sh --nat && can_run; } || true
        [ -z "$reason" ] || skip_or_fail
        ;;
    up)
        scripts/setup.sh --natlab
        can_run || die "the NAT lab cannot run on this machine: $reason"
        ;;
    down | exec | sites | counters | machine | rebind | restart-router | kill-stun | revive-stun | loss | rate | delay | filter-quic | nat64)
        [ "$(id -u)" = 0 ] || die "the NAT lab needs root"
        choose_lab "$named"
        ;;
    -h | --help | help)
        usage
        exit
        ;;
    *) die "unknown command ${command:-(none)}" "$(usage)" ;;
esac

case "$command" in
    selftest)
        [ $# -eq 0 ] || die "selftest takes no arguments, got $1"
        scripts/setup.sh --natlab
        step "creating a lab with two sites of each kind of NAT (seconds)"
        before=$(machine)
        sites=()
        for kind in $kinds; do sites+=("${kind}_1=$kind" "${kind}_2=$kind"); done
        make_lab "${sites[@]}"
        printf '%s\n' "$before" >"$lab_dir/machine"
        step "measuring (about half a minute)"
        measure scripts/natlab/selftest.py "$lab_dir" "$natlab" "$lab_dir/machine"
        ;;
    matrix | times | doctor | uplink | home | reach | cloud | share | beside_kubo)
        # Checks the arguments before building anything, and prints the sites.
        needed=$(python3 "scripts/natlab/$command.py" --check "$@")
        read -ra sites <<<"$needed"
        # Of the matrix and of reach, only these sites need further servers.
        if [[ $command =~ matrix|reach && ! $needed =~ ds_lite|translator ]]; then
            scripts/setup.sh --nat
        else
            scripts/setup.sh --natlab
        fi
        nsn_env
        if [ -z "${NSN_NODE:-}" ]; then
            announce_build nsn-node
            cargo build --locked -p nsn-node
            NSN_NODE="$CARGO_TARGET_DIR/debug/nsn-node"
        fi
        [ -x "$NSN_NODE" ] || die "not an executable: $NSN_NODE"
        export NSN_NODE
        step "creating a lab with ${#sites[@]} sites (seconds)"
        make_lab "${sites[@]}"
        case "$command" in
            matrix) step "transferring video (about 15 seconds per cell)" ;;
            times) step "measuring starts and address changes (about a minute per kind)" ;;
            doctor) step "starting nodes and running nsn-node doctor (about a minute)" ;;
            uplink) step "starting nodes behind routers, and changing their uplinks (about two minutes)" ;;
            home) step "starting nodes at home, and restarting them and their routers (about three minutes)" ;;
            reach) step "starting nodes with names, filters and routers (five minutes for all cases)" ;;
            cloud) step "founding a network on cloud servers, and moving them (nine minutes)" ;;
            beside_kubo) step "transferring video with both programs (about six minutes)" ;;
            share) step "sharing an uplink (40 seconds per round)" ;;
        esac
        measure "scripts/natlab/$command.py" "$lab_dir" "$natlab" "$@"
        ;;
    up)
        [ $# -gt 0 ] || die "up needs sites, for example: a=symmetric b=open" "Kinds: $kinds"
        owned=kept
        make_lab "$@"
        trap - EXIT
        echo "$lab"
        ;;
    down) end_lab ;;
    exec)
        [ $# -ge 2 ] || die "exec needs a site and a command"
        where=$(ns "$1")
        # Also accepts the namespaces of NATs, such as a.nat and a.home.
        [ -e "/run/netns/$where" ] || need_site "$1"
        shift
        exec ip netns exec "$where" "$@"
        ;;
    sites)
        while read -r name kind number generation; do
            echo "$name $kind 11.$number.0.$generation"
        done <"$lab_dir/sites"
        ;;
    rebind)
        need_site "${1:-}"
        case "${2:-}" in
            "" | mapping) rebind "$@" ;;
            *) die "rebind accepts only 'mapping', got $2" ;;
        esac
        ;;
    restart-router)
        need_site "${1:-}"
        restart_router "$1"
        ;;
    kill-stun) kill_stun ;;
    revive-stun) revive_stun ;;
    loss | rate)
        need_site "${1:-}"
        [[ ${2:-} =~ ^[0-9]{1,7}$ ]] || die "$command needs a site and an integer"
        case "$command" in
            loss)
                [ "$2" -le 100 ] || die "packet loss must be at most 100 percent"
                lose "$1" "$2"
                ;;
            rate) limit_rate "$1" "$2" ;;
        esac
        ;;
    delay)
        [[ ${1:-} =~ ^[1-9][0-9]{0,3}$ ]] || die "delay needs a round trip of 1 to 9999 ms"
        nsn_env
        if [ -z "${NSN_LINE:-}" ]; then
            announce_build nsn-line
            cargo build --workspace --all-targets --locked >&2
            export NSN_LINE="$CARGO_TARGET_DIR/debug/nsn-line"
        fi
        add_delay "$1"
        ;;
    filter-quic)
        need_site "${1:-}"
        has_nat "$1" || die "the site $1 has no NAT"
        [[ ${2:-} =~ ^(both|out|off)$ ]] || die "filter-quic needs a site, and both, out or off"
        filter_quic "$1" "$2"
        ;;
    nat64)
        [ "$(site_kind "${1:-}")" = dual_stack ] || die "nat64 needs a site of the kind dual_stack"
        start_nat64 "$1"
        ;;
    counters) counters ;;
    machine) machine ;;
esac
