# shellcheck shell=bash
# shellcheck disable=SC2034,SC2154 # names are shared with the other parts
# Namespaces, links and lifecycle of a lab. To be sourced by scripts/natlab.sh.
#
# A lab consists of network namespaces: a bridge that simulates the internet, `boot` with the public
# servers, and for each site its host and its NAT, if it has one. There is no link to the machine's
# own network.
#
#   11.0.0.0/8      the simulated internet: a single network. Its addresses are globally routable, which miniupnpd
#                   and libp2p require. Each site has its own /16, since nodes count networks by /16
#   11.0.0.1        its router, which answers and forwards nothing
#   11.200.0.1, 11.201.0.1
#                   boot: STUN with two addresses (RFC 5780), TURN
#   11.250.0.0/16   a black hole, which drops all packets
#   11.N.0.1        public address of site N; 11.N.0.2 and so on after a rebind
#   192.168.N.0/24  the network behind a NAT: .1 is the NAT, .2 the host
#   100.64.N.0/24   the network between the two NATs of the kind `double`
#   2a00:N::/48     IPv6 of site N, if its kind has any; the host is 2a00:N::2, and boot 2a00:200::2

# Has a directory for each lab, with its owner, sites, processes and logs.
lab_root=/run/nsn-natlab

# Sites are numbered from 1 to 99.
max_sites=99

boot_address=11.200.0.1
boot_second=11.201.0.1
# The second port of RFC 5780 is the next one.
stun_port=3478
# Not secret: they are only valid in the lab.
turn_user=lab
turn_password=natlab

# ---- namespaces ---------------------------------------------------------------------------------

ns() {
    echo "nsnlab-$lab-$1"
}

in_ns() {
    local where=$1
    shift
    ip netns exec "$(ns "$where")" "$@"
}

# Runs `ip` in the namespace $1.
ip_in() {
    local where=$1
    shift
    ip -n "$(ns "$where")" "$@"
}

# Creates the namespace $1, as a router if $2 is "forward". IPv6 is disabled until `enable_ipv6`.
make_ns() {
    local forwards=0
    [ "${2:-}" != forward ] || forwards=1
    ip netns add "$(ns "$1")"
    ip_in "$1" link set lo up
    # Frames on the bridge must not pass the rules for IP.
    in_ns "$1" sh -c "
        echo 1 >/proc/sys/net/ipv6/conf/all/disable_ipv6
        echo 1 >/proc/sys/net/ipv6/conf/default/disable_ipv6
        echo $forwards >/proc/sys/net/ipv4/ip_forward
        ! [ -e /proc/sys/net/bridge/bridge-nf-call-iptables ] ||
            echo 0 >/proc/sys/net/bridge/bridge-nf-call-iptables"
}

# Enables IPv6 in the namespace $1, as a router if $2 is "forward". Addresses can be used at once.
enable_ipv6() {
    in_ns "$1" sh -c "
        for file in /proc/sys/net/ipv6/conf/*/accept_dad /proc/sys/net/ipv6/conf/*/disable_ipv6; do
            echo 0 >\$file
        done
        [ '${2:-}' != forward ] || echo 1 >/proc/sys/net/ipv6/conf/all/forwarding"
}

# Routes the IPv6 network of site number $3 to the interface $2 of the namespace $1, which has joined
# the internet.
join_ipv6() {
    ip_in "$1" address add "fe80::1:$3/64" dev "$2"
    ip_in "$1" -6 route add default via fe80::1 dev "$2"
    ip_in wan -6 route add "2a00:$3::/48" via "fe80::1:$3" dev internet
}

# Gives the host $1 on the internet the IPv6 address of site number $2.
add_ipv6() {
    enable_ipv6 "$1"
    join_ipv6 "$1" eth0 "$2"
    ip_in "$1" address add "2a00:$2::2/64" dev eth0
}

# Links namespace $1, interface $2, with namespace $3, interface $4.
link_ns() {
    ip link add name "$2" netns "$(ns "$1")" type veth peer name "$4" netns "$(ns "$3")"
    ip_in "$1" link set "$2" up
    ip_in "$3" link set "$4" up
}

# Connects the interface $2 of the namespace $1 to the internet, with the first address of site
# number $3.
join_internet() {
    link_ns "$1" "$2" wan "port$3"
    ip_in wan link set "port$3" master internet
    ip_in "$1" address add "11.$3.0.1/8" dev "$2"
    ip_in "$1" route add default via 11.0.0.1
}

# Connects the namespace $1 (interface $5, by default eth0) to the router $2 (interface $3) by the
# network $4.0/24.
join_network() {
    local interface=${5:-eth0}
    link_ns "$1" "$interface" "$2" "$3"
    ip_in "$2" address add "$4.1/24" dev "$3"
    ip_in "$1" address add "$4.2/24" dev "$interface"
    ip_in "$1" route add default via "$4.1"
}

make_internet() {
    make_ns wan
    ip_in wan link add name internet type bridge
    ip_in wan link set internet up
    ip_in wan address add 11.0.0.1/8 dev internet
    # Answers ARP for the black hole, so that senders get a timeout and not a "host unreachable"
    # error.
    ip_in wan route add local 11.250.0.0/16 dev lo
    enable_ipv6 wan forward
    ip_in wan address add fe80::1/64 dev internet
    internet_rules
    make_ns boot
    join_internet boot eth0 200
    ip_in boot address add $boot_second/8 dev eth0
    add_ipv6 boot 200
}

# ---- sites --------------------------------------------------------------------------------------

# Creates the site $1 of the kind $2.
add_site() {
    local name=$1 kind=$2 number
    number=$(($(wc -l <"$lab_dir/sites") + 1))
    [[ $name =~ ^[a-z][a-z0-9_]{0,30}$ ]] || die "invalid site name $name" \
        "Use at most 31 lower-case letters, digits and underscores, beginning with a letter."
    [ "$name" != wan ] && [ "$name" != boot ] && [ -z "$(site_kind "$name")" ] ||
        die "the lab already has a site named $name"
    [ "$number" -le $max_sites ] || die "a lab has at most $max_sites sites"
    case "$kind" in
        open | dual_stack | ipv6)
            make_ns "$name"
            join_internet "$name" eth0 "$number"
            [ "$kind" = open ] || add_ipv6 "$name" "$number"
            [ "$kind" != ipv6 ] || ip_in "$name" -4 address flush dev eth0
            ;;
        full_cone | port_restricted | symmetric | udp_blocked | upnp | cloud | ds_lite)
            make_ns "$name.nat" forward
            make_ns "$name"
            join_internet "$name.nat" wan "$number"
            join_network "$name" "$name.nat" lan "192.168.$number"
            nat_rules "$name.nat" "$kind" "192.168.$number.2"
            if [ "$kind" = ds_lite ]; then
                enable_ipv6 "$name.nat" forward
                enable_ipv6 "$name"
                join_ipv6 "$name.nat" wan "$number"
                ip_in "$name.nat" address add "2a00:$number:0:1::1/64" dev wan
                ip_in "$name.nat" address add "2a00:$number::1/64" dev lan
                ip_in "$name.nat" address add fe80::1/64 dev lan
                ip_in "$name" address add "2a00:$number::2/64" dev eth0
                ip_in "$name" -6 route add default via fe80::1 dev eth0
            fi
            ;;
        double)
            # The NATs of the provider and of the home network.
            make_ns "$name.nat" forward
            make_ns "$name.home" forward
            make_ns "$name"
            join_internet "$name.nat" wan "$number"
            join_network "$name.home" "$name.nat" lan "100.64.$number" wan
            join_network "$name" "$name.home" lan "192.168.$number"
            nat_rules "$name.nat" port_restricted
            nat_rules "$name.home" port_restricted
            ;;
        *) die "unknown kind of site: $kind" "Kinds: $kinds" ;;
    esac
    echo "$name $kind $number 1" >>"$lab_dir/sites"
    [[ ! $kind =~ ^(upnp|ds_lite)$ ]] || start_miniupnpd "$name.nat" "192.168.$number.1" "$kind"
}

# Prints the kind of the site $1; nothing if it does not exist.
site_kind() {
    awk -v name="$1" '$1 == name { print $2 }' "$lab_dir/sites"
}

site_number() {
    awk -v name="$1" '$1 == name { print $3 }' "$lab_dir/sites"
}

# Prints the last part of the site's public address, which increases with each rebind.
site_generation() {
    awk -v name="$1" '$1 == name { print $4 }' "$lab_dir/sites"
}

has_nat() {
    [ -e "/run/netns/$(ns "$1.nat")" ]
}

# Prints the namespace and interface that connect the site $1 to the internet.
edge_of() {
    if ! has_nat "$1"; then
        echo "$1 eth0"
    else
        echo "$1.nat wan"
    fi
}

need_site() {
    [ -n "$(site_kind "$1")" ] ||
        die "the lab has no site $1" "Sites: $(cut -d' ' -f1 "$lab_dir/sites" | tr '\n' ' ')"
}

# ---- lifecycle ----------------------------------------------------------------------------------

# Prints the process id $1 with its start time, which distinguishes it from a later process with the
# same id.
process_identity() {
    local stat
    stat=$(cat "/proc/$1/stat" 2>/dev/null) || return 1
    # The program name in parentheses may contain spaces; the start time is the 20th field after it.
    stat=${stat##*) }
    # shellcheck disable=SC2086 # a list of words
    set -- "$1" $stat
    echo "$1 ${21}"
}

# Creates the state of a new lab, named by the id of this process. With "kept" as $1 the lab stays
# until it is removed explicitly. Otherwise it is a leftover once this process has exited.
begin_lab() {
    lab=$$
    lab_dir=$lab_root/$lab
    mkdir -p "$lab_root"
    mkdir "$lab_dir" 2>/dev/null || die "the lab $lab already exists" \
        "scripts/natlab.sh --lab $lab down removes it."
    mkdir "$lab_dir/pids" "$lab_dir/log"
    : >"$lab_dir/sites"
    if [ "${1:-}" = kept ]; then
        echo kept >"$lab_dir/owner"
    else
        process_identity $$ >"$lab_dir/owner"
    fi
}

# Removes the lab: stops its processes, then deletes its namespaces, which also removes their
# interfaces and rules.
end_lab() {
    local name pids tries=0
    pids=$(lab_pids)
    # shellcheck disable=SC2086 # a list of words
    [ -z "$pids" ] || kill -CONT $pids 2>/dev/null || true
    # shellcheck disable=SC2086 # a list of words
    [ -z "$pids" ] || kill -TERM $pids 2>/dev/null || true
    while pids=$(lab_pids) && [ -n "$pids" ]; do
        tries=$((tries + 1))
        # shellcheck disable=SC2086 # a list of words
        [ $tries -ne 50 ] || kill -KILL $pids 2>/dev/null || true
        [ $tries -lt 100 ] || break
        sleep 0.1
    done
    for name in $(lab_namespaces); do ip netns delete "$name" || true; done
    rm -rf "$lab_dir"
}

lab_namespaces() {
    local path
    for path in /run/netns/"nsnlab-$lab-"*; do
        [ ! -e "$path" ] || basename "$path"
    done
}

# Prints the ids of the processes in the lab's namespaces.
lab_pids() {
    local name
    for name in $(lab_namespaces); do ip netns pids "$name" 2>/dev/null; done
}

# Removes labs whose process has exited without removing them.
remove_leftovers() {
    local owner
    for lab_dir in "$lab_root"/*; do
        [ -d "$lab_dir" ] || continue
        lab=$(basename "$lab_dir")
        owner=$(cat "$lab_dir/owner" 2>/dev/null) || owner=
        [ "$owner" != kept ] || continue
        # A lab that is being created may have no owner yet, but its process is running.
        [ -n "$owner" ] || ! kill -0 "$lab" 2>/dev/null || continue
        [ -z "$owner" ] || [ "$owner" != "$(process_identity "${owner%% *}")" ] || continue
        say "removing the lab $lab, whose process has exited"
        end_lab
    done
    lab=
    lab_dir=
}

# Selects the lab $1, or the only existing one.
choose_lab() {
    local all
    if [ -n "${1:-}" ]; then
        [[ $1 =~ ^[0-9]+$ ]] && [ -d "$lab_root/$1" ] || die "there is no lab $1"
        lab=$1
    else
        all=$(ls "$lab_root" 2>/dev/null) || true
        [ -n "$all" ] || die "there is no lab" "scripts/natlab.sh up SITE=KIND ... creates one."
        [ "$(wc -l <<<"$all")" = 1 ] ||
            die "there are several labs" "Select one with --lab: $(tr '\n' ' ' <<<"$all")"
        lab=$all
    fi
    lab_dir=$lab_root/$lab
}

# Starts a background server in the namespace $1. $2 is its name, the rest its command.
start_server() {
    local where=$1 name=$2
    shift 2
    ip netns exec "$(ns "$where")" setsid "$@" >"$lab_dir/log/$name.log" 2>&1 </dev/null &
    echo $! >"$lab_dir/pids/$name"
}
