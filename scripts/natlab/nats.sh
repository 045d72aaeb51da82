# shellcheck shell=bash
# shellcheck disable=SC2034,SC2154 # names are shared with the other parts
# nftables rules of the NATs, and fault injection. To be sourced by scripts/natlab.sh.
#
# The terms are those of RFC 4787. All NATs use Linux's masquerading and silently drop unsolicited
# packets, since a reset would end the other side's hole punching.
#
#   kind             mapping                     filtering                    ports
#   full_cone        endpoint-independent        endpoint-independent         preserved
#   port_restricted  endpoint-independent        address and port-dependent   changed
#   symmetric        address and port-dependent  address and port-dependent   random
#   double           two port_restricted NATs, one behind the other
#   udp_blocked      as port_restricted for TCP; no UDP
#   upnp             port_restricted, with miniupnpd for UPnP, NAT-PMP and PCP
#   cloud            a 1:1 NAT, which keeps all ports and lets everything in
#   ds_lite          port_restricted for IPv4; IPv6 behind a firewall that PCP opens
#
# `open` has IPv4 without a NAT, `ipv6` IPv6 alone, and `dual_stack` both.

kinds="open full_cone port_restricted symmetric double udp_blocked upnp cloud ipv6 dual_stack ds_lite"

# Public ports of port_restricted NATs. No program listens on them, so the public port always
# differs from the internal one and cannot be guessed.
mapped_ports=20000-29999

# Lifetime of a full-cone mapping without outgoing traffic: the minimum of RFC 4787, REQ-5.
cone_lifetime=2m

# Loads the rules of the kind $2 into the namespace $1, whose interfaces are `wan` and `lan`. $3 is
# the address of the host.
nat_rules() {
    local outward="" first="" inward="" masquerade="masquerade to :$mapped_ports"
    case "$2" in
        full_cone)
            # Outgoing packets create a mapping that accepts packets from any address. The port is
            # preserved, since there is only one host, so the map can be updated before the
            # translation.
            masquerade=masquerade
            outward="
                meta l4proto udp update @cone_udp { udp sport : ip saddr }
                meta l4proto tcp update @cone_tcp { tcp sport : ip saddr }"
            first="
                iifname wan meta l4proto udp counter name asked_nobody \
                    dnat ip to udp dport map @cone_udp
                iifname wan meta l4proto tcp dnat ip to tcp dport map @cone_tcp"
            ;;
        cloud)
            masquerade=masquerade
            first="iifname wan meta nfproto ipv4 dnat ip to $3"
            ;;
        symmetric) masquerade="masquerade fully-random" ;;
        # The provider's NAT maps no ports.
        ds_lite) inward="meta nfproto ipv4 udp dport { 1900, 5351 } drop" ;;
        udp_blocked) outward="meta l4proto udp counter name blocked_udp drop" ;;
    esac
    in_ns "$1" nft -f - <<RULES
        table inet lab {
            counter translated { }
            counter asked_nobody { }
            counter blocked_udp { }
            counter unsolicited_udp { }
            counter unsolicited_tcp { }

            map cone_udp {
                type inet_service : ipv4_addr
                flags dynamic,timeout
                timeout $cone_lifetime
                size 65535
            }
            map cone_tcp {
                type inet_service : ipv4_addr
                flags dynamic,timeout
                timeout $cone_lifetime
                size 65535
            }

            # Chains for the mappings of miniupnpd.
            chain miniupnpd { }
            chain prerouting_miniupnpd { }
            chain postrouting_miniupnpd { }

            chain from_inside {
                $outward
                accept
            }
            chain from_internet {
                meta l4proto udp counter name unsolicited_udp drop
                meta l4proto tcp counter name unsolicited_tcp drop
                drop
            }

            chain forward {
                type filter hook forward priority filter; policy drop;
                iifname lan oifname wan goto from_inside
                ct state established,related accept
                ct status dnat accept
                jump miniupnpd
                iifname wan goto from_internet
            }
            chain input {
                type filter hook input priority filter; policy accept;
                ct state established,related accept
                meta l4proto icmpv6 accept
                $inward
                iifname wan goto from_internet
            }
            chain prerouting {
                type nat hook prerouting priority dstnat; policy accept;
                jump prerouting_miniupnpd
                $first
            }
            chain postrouting {
                type nat hook postrouting priority srcnat; policy accept;
                meta nfproto ipv6 accept
                oifname wan jump postrouting_miniupnpd
                oifname wan meta l4proto { tcp, udp } counter name translated $masquerade
                oifname wan masquerade
            }
        }
RULES
}

# Rules of the internet's router. It drops and counts all packets to itself and to addresses no
# longer in use.
internet_rules() {
    in_ns wan nft -f - <<RULES
        table inet lab {
            counter black_hole { }
            chain input {
                type filter hook input priority filter; policy drop;
                iifname lo accept
                meta l4proto icmpv6 accept
                counter name black_hole
            }
        }
RULES
}

# Drops Binding requests (RFC 8489, message type 0x0001) to the STUN servers. TURN on the same ports
# keeps working.
kill_stun() {
    in_ns boot nft -f - <<RULES
        table inet stun_dead { }
        delete table inet stun_dead
        table inet stun_dead {
            counter silenced { }
            chain input {
                type filter hook input priority filter; policy accept;
                udp dport { $stun_port, $((stun_port + 1)) } @th,64,16 0x0001 \
                    counter name silenced drop
            }
        }
RULES
}

revive_stun() {
    in_ns boot nft delete table inet stun_dead
}

# Drops $2 percent of the packets of site $1 in both directions.
lose() {
    local port chance="numgen random mod 100 < $2"
    [ "$2" -lt 100 ] || chance=""
    port=port$(site_number "$1")
    in_ns wan nft -f - <<RULES
        table bridge loss_$1 { }
        delete table bridge loss_$1
        table bridge loss_$1 {
            counter lost { }
            chain forward {
                type filter hook forward priority filter; policy accept;
                iifname $port $chance counter name lost drop
                oifname $port $chance counter name lost drop
            }
        }
RULES
}

# Makes the NAT of site $1 pass only the handshakes of QUIC, whose packets have a long header (RFC 9000,
# 17.2). $2 is the direction in which the others are dropped: both or out. With off, all pass again.
filter_quic() {
    local direction=""
    [ "$2" != out ] || direction="oifname wan"
    in_ns "$1.nat" nft 'table inet quic_filter { }; delete table inet quic_filter'
    [ "$2" = off ] || in_ns "$1.nat" nft -f - <<RULES
        table inet quic_filter {
            counter dropped { }
            chain forward {
                type filter hook forward priority filter - 1; policy accept;
                udp dport { 53, $stun_port, $((stun_port + 1)) } accept
                udp sport { 53, $stun_port, $((stun_port + 1)) } accept
                $direction meta l4proto udp @th,64,1 0 counter name dropped drop
            }
        }
RULES
}

# Gives each two sites a round trip of $1 ms, by a line of NSN_LINE between each and the internet.
add_delay() {
    local ports tries=0
    [ ! -e "$lab_dir/pids/delay" ] || die "the lab has its delay already"
    mapfile -t ports < <(awk '{ print "port" $3 }' "$lab_dir/sites")
    start_server wan delay python3 scripts/natlab/delay.py "$1" "$lab_dir" port200 "${ports[@]}"
    until grep -qs ready "$lab_dir/log/delay.log"; do
        tries=$((tries + 1))
        [ $tries -lt 400 ] || die "the lines did not start" "$(cat "$lab_dir/log/delay.log")"
        sleep 0.05
    done
}

# Limits site $1 to $2 kbit/s in each direction.
limit_rate() {
    local namespace interface
    read -r namespace interface <<<"$(edge_of "$1")"
    # tbf splits frames larger than the burst.
    in_ns wan tc qdisc replace dev "port$(site_number "$1")" root \
        tbf rate "$2kbit" burst 16kb latency 100ms
    in_ns "$namespace" tc qdisc replace dev "$interface" root \
        tbf rate "$2kbit" burst 16kb latency 100ms
}

# Clears the mappings of the NAT of site $1 and, unless $2 is "mapping", changes its public address.
# Packets to the old address are dropped.
rebind() {
    local namespace interface number generation neighbour
    read -r namespace interface <<<"$(edge_of "$1")"
    number=$(site_number "$1")
    generation=$(site_generation "$1")
    if [ "${2:-}" != mapping ]; then
        [ "$generation" -lt 254 ] || die "the site $1 has no unused address left"
        ip_in "$namespace" address delete "11.$number.0.$generation/8" dev "$interface"
        # Counts the packets to the site's old address.
        in_ns wan nft -f - <<RULES
            add counter inet lab swallowed_$1
            insert rule inet lab input ip daddr 11.$number.0.$generation \
                counter name swallowed_$1
RULES
        ip_in wan address add "11.$number.0.$generation/32" dev internet
        generation=$((generation + 1))
        ip_in "$namespace" address add "11.$number.0.$generation/8" dev "$interface"
        ip_in "$namespace" route replace default via 11.0.0.1
        sed -i "s/^\($1 [a-z0-9_]* [0-9]*\) .*/\1 $generation/" "$lab_dir/sites"
        # Clears the neighbour caches, so that packets to the old address go to the router.
        for neighbour in $(lab_namespaces); do
            ip -n "$neighbour" neighbour flush to "11.$number.0.$((generation - 1))" \
                2>/dev/null || true
        done
    fi
    ! has_nat "$1" || {
        in_ns "$namespace" nft flush map inet lab cone_udp
        in_ns "$namespace" nft flush map inet lab cone_tcp
    }
    in_ns "$namespace" conntrack -F >/dev/null 2>&1 || true
    echo "11.$number.0.$generation"
}

# Prints all counters of the lab, one JSON object per line.
counters() {
    local namespace
    for namespace in $(lab_namespaces); do
        ip netns exec "$namespace" nft -j list counters 2>/dev/null |
            jq -c --arg where "${namespace#"nsnlab-$lab-"}" '
                .nftables[].counter | select(.)
                | { where: $where, table: .table, counter: .name, packets: .packets }'
    done
}
