# shellcheck shell=bash
# shellcheck disable=SC2034,SC2154 # names are shared with the other parts
# The servers of the lab: coturn, miniupnpd and TAYGA. To be sourced by scripts/natlab.sh.

# Starts STUN and TURN on both addresses of boot. The database, which coturn needs but does not use,
# and the PID file are in the lab's directory, to avoid a conflict with a coturn on the machine.
start_coturn() {
    start_server boot coturn turnserver -n \
        --listening-ip "$boot_address" --listening-ip "$boot_second" \
        --listening-port "$stun_port" --relay-ip "$boot_address" \
        --min-port 49152 --max-port 50151 --relay-threads 1 \
        --lt-cred-mech --realm natlab --user "$turn_user:$turn_password" \
        --userdb "$lab_dir/turn.db" --pidfile "$lab_dir/turn.pid" \
        --no-tls --no-dtls --no-cli --log-file stdout --simple-log
    local tries=0
    until in_ns boot ss -Hlun "src $boot_second:$((stun_port + 1))" 2>/dev/null | grep -q .; do
        tries=$((tries + 1))
        [ $tries -lt 100 ] || die "coturn did not start" "Its log is $lab_dir/log/coturn.log"
        sleep 0.05
    done
}

# Starts miniupnpd on the NAT $1 with the internal address $2. It maps ports by UPnP, NAT-PMP and
# PCP; for the kind $3 `ds_lite` it also opens the IPv6 firewall.
start_miniupnpd() {
    local name="miniupnpd-$1" config="$lab_dir/miniupnpd-$1.conf" no_ipv6=yes
    [ "$3" != ds_lite ] || no_ipv6=no
    cat >"$config" <<CONFIG
ext_ifname=wan
listening_ip=lan
http_port=5000
enable_natpmp=yes
enable_upnp=yes
ipv6_disable=$no_ipv6
secure_mode=yes
min_lifetime=10
max_lifetime=86400
system_uptime=yes
upnp_table_name=lab
upnp_nat_table_name=lab
uuid=6e736e00-0000-4000-8000-$(printf %012d "$lab")
allow 1024-65535 ${2%.*}.0/24 1024-65535
deny 0-65535 0.0.0.0/0 0-65535
CONFIG
    run_miniupnpd "$1"
}

# Runs miniupnpd on the NAT $1 as a daemon. With -d it would log 65,000 lines for each PCP request that it denies.
run_miniupnpd() {
    local name="miniupnpd-$1" config="$lab_dir/miniupnpd-$1.conf" tries=0
    start_server "$1" "$name" miniupnpd -f "$config" -P "$lab_dir/$name.pid"
    until in_ns "$1" ss -Hltn "sport = 5000" 2>/dev/null | grep -q .; do
        tries=$((tries + 1))
        [ $tries -lt 100 ] || die "miniupnpd did not start" "Its log is $lab_dir/log/$name.log"
        sleep 0.05
    done
}

# Restarts the router of site $1. It loses all mappings and connections, and keeps its address.
restart_router() {
    local pids chain
    pids=$(ip netns pids "$(ns "$1.nat")")
    [ -n "$pids" ] || die "the router of $1 maps no ports"
    # shellcheck disable=SC2086 # a list of words
    kill -KILL $pids
    while [ -n "$(ip netns pids "$(ns "$1.nat")")" ]; do sleep 0.05; done
    rm -f "$lab_dir/miniupnpd-$1.nat.pid"

    for chain in miniupnpd prerouting_miniupnpd postrouting_miniupnpd; do
        in_ns "$1.nat" nft flush chain inet lab $chain
    done
    rebind "$1" mapping >/dev/null
    run_miniupnpd "$1.nat"
}

# Makes the site $1, which has both families, the lab's NAT64 for the well-known prefix (RFC 6052).
start_nat64() {
    local config="$lab_dir/tayga.conf" number
    number=$(site_number "$1")
    cat >"$config" <<CONFIG
tun-device nat64
prefix 64:ff9b::/96
ipv4-addr 192.168.255.1
ipv6-addr 2a00:$number::64
dynamic-pool 192.168.255.0/24
CONFIG
    in_ns "$1" tayga --config "$config" --mktun >/dev/null
    in_ns "$1" sh -c 'echo 1 >/proc/sys/net/ipv4/ip_forward'
    enable_ipv6 "$1" forward
    ip_in "$1" link set nat64 up
    ip_in "$1" route add 192.168.255.0/24 dev nat64
    ip_in "$1" -6 route add 64:ff9b::/96 dev nat64
    ip_in wan -6 route add 64:ff9b::/96 via "fe80::1:$number" dev internet
    in_ns "$1" nft 'table ip nat64 { chain out { type nat hook postrouting priority srcnat; iifname nat64 masquerade; }; }'
    start_server "$1" tayga tayga --config "$config" --nodetach
}
