#!/usr/bin/env bash
# Tests the Debian package on a fresh Debian that runs systemd, the container image, and the examples. Takes
# about six minutes, and needs root and 5 GB of memory.
#
#   scripts/package/test.sh PROGRAM                on Debian 12
#   scripts/package/test.sh PROGRAM --debian-13    on Debian 13, where it also runs the playbook for Ansible
#
# Mounts, processes and the network are in namespaces of their own, and end with the test.
set -euo pipefail
node=$(realpath "${1:?"the program is missing"}")
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
. scripts/lib.sh

[ "$(id -u)" = 0 ] || die "this test needs root"
case "${2:-}" in
    '') suite=bookworm more=libssl3 ;;
    --debian-13) suite=trixie more=libssl3t64,ansible-core,python3-apt ;;
    *) die "unknown argument $2" ;;
esac
command -v ffmpeg >/dev/null || scripts/setup.sh --web
[ "${3:-}" = inside ] ||
    exec unshare --mount --pid --mount-proc --fork --kill-child scripts/package/test.sh "$node" "${2:-}" inside

# All files, in memory. A storage node needs a disk of this size.
dir=/mnt
mount -t tmpfs -o size=100g tmpfs $dir
rpc=http://127.0.0.1:31944
# Process id of the fresh Debian's systemd.
init=''
# Packages are compressed for the test only.
export DPKG_DEB_COMPRESSOR_TYPE=zstd DPKG_DEB_COMPRESSOR_LEVEL=1 TMPDIR=$dir

fail() {
    tail -n 20 $dir/*.log >&2
    [ -z "$init" ] || inside journalctl -u 'nsn-*' -o cat -n 40 >&2
    die "$1" "The logs are above."
}

# Runs a command in the test's network, which has no route to others.
offline() {
    nsenter --net=$dir/network -- "$@"
}

# Runs a command as root on the fresh Debian. `network` names another host's network.
inside() {
    nsenter --target "$init" --mount --uts --ipc --net="${network:-$dir/network}" --pid --root --wd=/ -- \
        env -i -C /root HOME=/root LANG=C.UTF-8 PATH=/usr/sbin:/usr/bin:/sbin:/bin "$@"
}

# Retries a command for $1 seconds; $2 says what it waits for.
await() {
    local end=$((SECONDS + $1)) what=$2
    shift 2
    until "$@" >/dev/null 2>&1; do
        [ $SECONDS -lt $end ] || fail "$what: not within the time"
        sleep 0.2
    done
}

# Whether the journal of the service has a line with the text $2 and at least the priority $1. With -q, grep
# would close the pipe at the first match, and journalctl could fail for that.
logged() {
    inside journalctl -u nsn-node -o cat -p "$1" | grep -F "$2" >/dev/null
}

# Prints the lines of the first $3 blocks of code (default: 1) below the heading $2 of the page $1.
example() {
    sed -n "/^##* $2\$/,\$p" "docs/$1.md" |
        awk -v blocks="${3:-1}" '/^```/ { fences++; next } fences % 2 && fences < 2 * blocks' | grep . ||
        die "docs/$1.md has no commands below \"$2\""
}

# ---- a chain of one validator, which is also a super-node -----------------------------------------

start_chain() {
    local root one account
    root=$("$node" key generate --file root.key)
    one=$("$node" key generate --file one.key)
    account=$("$node" key generate --file account.key)
    "$node" chain keys --id test --account "$one" --base-path one --public-addr /ip4/127.0.0.1/tcp/31333 >one.json
    "$node" chain new --local --root "$root" --balance "$account=11" one.json
    offline "$node" --chain test.json --base-path one --validator --force-authoring --super-node --region eu \
        --port 31333 --rpc-port 31944 --no-prometheus --http-listen-addr 127.0.0.1:31080 \
        --overlay-listen-addr /ip4/0.0.0.0/udp/31000/quic-v1 --overlay-listen-addr /ip4/0.0.0.0/tcp/31000 \
        --shard-listen-addr 0.0.0.0:31003 >validator.log 2>&1 &
    # Relays take the region of a super-node whose key is bound.
    await 180 "the validator" offline curl -s $rpc
    offline "$node" peer bind --key-file one.key --rpc-url $rpc
    head -c 20000000 /dev/urandom >film
    offline "$node" content publish film --rpc-url $rpc | tail -n 1 >film.id
}

# ---- packages ---------------------------------------------------------------------------------------

# Makes a package, alone in the folder $1. Further arguments are options of scripts/release.sh.
package() {
    scripts/release.sh --program "$node" --chain $dir/chain/test.json --to "$dir/$1" "${@:2}" >/dev/null
    (cd "$dir/$1" && sha256sum --quiet -c SHA256SUMS && rm nsn-node-* SHA256SUMS)
}

# Makes the next version in the folder 2. Each of its files for /etc has changed.
next_package() {
    # An optimised program would give both packages the same version, that of its commit.
    package 2 --version "$(dpkg-deb -f $dir/1/*.deb Version)+next"
    dpkg-deb -R $dir/2/*.deb $dir/next
    sed -i '1s/$/ /' $dir/next/usr/share/nsn-node/etc/*/*
    dpkg-deb -b $dir/next $dir/2/*.deb
    rm $dir/next/usr/bin/nsn-node
}

# Packages today's program as the release 6e46441 did, whose settings were conffiles.
released_package() {
    mkdir $dir/released
    git archive 6e46441 scripts Cargo.toml | tar -x -C $dir/released
    GIT_DIR=$(git rev-parse --absolute-git-dir) $dir/released/scripts/release.sh --program "$node" --to $dir/released
}

# Installs the package in the folder $1 without a terminal.
put() {
    cp "$dir/$1"/*.deb $dir/root/root/new.deb
    inside apt-get install -y ./new.deb </dev/null >&2 || fail "the package in $1 could not be installed"
}

# Upgrades to the next version. The operator's settings must stay, and a file without changes must become the new one.
upgrade() {
    local process
    process=$(inside systemctl show -P MainPID nsn-node)
    cp $settings $dir/settings
    put 2
    cmp $dir/settings $settings || fail "the upgrade has changed the settings"
    cmp $dir/{next/usr/share/nsn-node,root}/etc/logrotate.d/nsn-node || fail "the upgrade has kept an old file"
    [ "$(inside systemctl show -P MainPID nsn-node)" != "$process" ] || fail "the old program still runs"
    await 60 "the upgraded node" inside nsn-node health
}

peer_id() {
    offline curl -sf -H 'Content-Type: application/json' \
        -d '{"jsonrpc":"2.0","id":1,"method":"system_localPeerId"}' http://127.0.0.1:9944 | jq -er .result
}

# Whether the relay has no problem for which the rules raise an alert.
is_quiet() {
    local metrics
    metrics=$(offline curl -sf http://127.0.0.1:9615/metrics) &&
        ! grep '^nsn_problem.* 1$' <<<"$metrics" | grep -Ev 'socket_buffer|memory_limit|bbr_missing' >$dir/problems.log
}

# Prints the property $1 of the upload worker's service.
worker() {
    inside systemctl show -P "$1" nsn-upload-worker
}

# Whether the service $1, with its mounts and its user of the same name, can read the file $2.
can_read() {
    inside nsenter --target "$(inside systemctl show -P MainPID "$1")" --mount \
        setpriv --reuid "$1" --regid "$1" --clear-groups test -r "$2"
}

# Runs the playbook on the fresh Debian with the package in the folder $1. It must change $2 things.
play() {
    cp "$dir/$1"/*.deb $dir/root/root/new.deb
    cp scripts/package/examples/ansible.yaml $dir/root/root/
    printf '[relays]\nlocalhost ansible_connection=local region=eu\n' >$dir/root/root/hosts
    inside ansible-playbook -i hosts -e package=/root/new.deb ansible.yaml </dev/null >$dir/ansible.log 2>&1 &&
        grep -q "changed=$2 " $dir/ansible.log || fail "the playbook did not change $2 things"
}

# ---- the container image --------------------------------------------------------------------------

in_buildah() {
    buildah --root $dir/images --runroot $dir/images.run --storage-driver vfs "$@"
}

# Builds the image on the fresh Debian, and runs its default command and the probe.
container() {
    local name command
    name=$(in_buildah from scratch)
    in_buildah add -q "$name" $dir/debian /
    in_buildah commit -q "$name" base
    in_buildah build -q --isolation chroot --build-arg BASE=localhost/base -t node \
        -f scripts/package/Containerfile $dir/1
    name=$(in_buildah from node)
    command=$(in_buildah inspect --format \
        '{{range .OCIv1.Config.Entrypoint}}{{.}} {{end}}{{range .OCIv1.Config.Cmd}}{{.}} {{end}}' "$name")
    touch $dir/network.container
    unshare --net=$dir/network.container ip link set lo up
    run() {
        nsenter --net=$dir/network.container buildah --root $dir/images --runroot $dir/images.run \
            --storage-driver vfs run --isolation chroot "$name" -- "$@"
    }
    # Compared in the container, so that the result does not depend on output that buildah relays.
    run sh -c 'id -u | grep -x 10001' || die "the container does not run as the user 10001"
    ! run nsn-node health || die "the probe passes without a node"
    # shellcheck disable=SC2086 # a list of words
    run $command &
    await 120 "the node in the container" nsenter --net=$dir/network.container "$node" health
    run nsn-node health

    # A volume of the image of 6e46441, whose user was the first system user of its Debian.
    local owner
    owner=$(stat -c %u:%g "$(in_buildah mount "$name")/usr/local/libexec/nsn-setpriv")
    install -d -m 700 -o "${owner%:*}" -g "${owner#*:}" $dir/old-volume
    in_buildah run --isolation chroot -v $dir/old-volume:/var/lib/nsn-node "$name" -- \
        nsn-node key generate-node-key --file /var/lib/nsn-node/key
    [ "$(stat -c %u:%g $dir/old-volume/key)" = "$owner" ] || die "the container cannot use an old volume"
}

# ---- the test -------------------------------------------------------------------------------------

step "checking the settings that the packaged file suggests"
sed 's/^#\([^ ]\)/\1/' scripts/package/debian/etc/nsn-node/nsn.toml >$dir/suggested.toml
"$node" config --nsn-config $dir/suggested.toml >/dev/null

step "creating a chain, packages and a fresh Debian ($suite)"
# A development build has 300 MB of debug information.
strip -o $dir/nsn-node "$node"
node=$dir/nsn-node
touch $dir/network
unshare --net=$dir/network ip link set lo up
mkdir -p $dir/chain $dir/suggested/partial
# The suggested packages are only downloaded, since the node must work without them.
download="apt-get install -y --download-only -o Dir::Cache::archives=$dir/suggested bubblewrap ffmpeg"
mmdebstrap --variant=apt --include=systemd-sysv,adduser,ca-certificates,$more \
    --customize-hook="APT_CONFIG=\$MMDEBSTRAP_APT_CONFIG $download" $suite $dir/debian 2>$dir/debian.log &
debian=$!
(cd $dir/chain && start_chain) >$dir/chain.log 2>&1 &
chain=$!
await 180 "the chain's specification" test -s $dir/chain/test.json
package 1
wait $debian || fail "Debian could not be installed"
(
    next_package
    released_package
) >$dir/packages.log 2>&1 &
packages=$!
container >$dir/container.log 2>&1 &
container=$!
scripts/package/examples.py "$node" >$dir/examples.log 2>&1 &
examples=$!

step "starting the fresh Debian"
mkdir $dir/{root,changes,work}
mount -t overlay -o lowerdir=$dir/debian,upperdir=$dir/changes,workdir=$dir/work overlay $dir/root
cp $dir/1/*.deb $dir/chain/account.key $dir/root/root/
# The systemd of Debian 13 needs CAP_NET_ADMIN to move a service to the test's second network.
offline systemd-nspawn --quiet --register=no --keep-unit --console=pipe --capability=CAP_NET_ADMIN -D $dir/root --boot \
    </dev/null >$dir/boot.log 2>&1 &
await 30 "systemd" pgrep -x systemd
init=$(pgrep -o -x systemd)
await 30 "systemd" inside systemctl is-system-running --wait
wait $chain || fail "the chain did not start"

# Ten seconds instead of minutes, to see that the node pings the watchdog.
mkdir -p $dir/root/etc/systemd/system/nsn-node.service.d
printf '[Service]\nWatchdogSec=10\n' >$dir/root/etc/systemd/system/nsn-node.service.d/test.conf

# Debian's limits of socket buffers, in files of the test: the kernel's own hold for the whole machine.
limits=/proc/sys/net/core
inside sh -c "mount -t tmpfs tmpfs $limits && echo 212992 | tee $limits/rmem_max >$limits/wmem_max"

# The commands of the manual, as they are written there.
mapfile -t commands < <(example install "2. Install the package" && example install "Join without a token")
[ ${#commands[@]} = 3 ] || die "docs/install.md does not install a relay in three commands"
for command in "${commands[@]}"; do
    step "$command"
    inside bash -c "$command" >&2 || fail "the command failed: $command"
done

step "the package raises the limits of buffers, deletes old logs, and has its documents"
[ "$(inside cat $limits/{r,w}mem_max | sort -u)" = 4194304 ] || fail "the limits of socket buffers are not raised"
inside umount $limits
logs=$dir/root/var/log/nsn-node
touch -d '15 days ago' $logs/access.log.2.gz
touch -d '13 days ago' $logs/access.log.1
inside systemd-tmpfiles --clean --prefix /var/log/nsn-node
[ "$(ls $logs)" = access.log.1 ] || fail "the wrong access logs are left: $(ls $logs)"
share=$dir/root/usr/share
zgrep -qx '.B doctor' $share/man/man1/nsn-node.1.gz || fail "the manual page lists no commands"
cmp docs/monitoring.md $share/doc/nsn-node/docs/monitoring.md || fail "the page to which alerts refer is missing"
[ -s $share/doc/nsn-node/html/searchindex.js ] || fail "the book or its search is missing"
python3 scripts/book/check_html.py $share/doc/nsn-node/html >&2 || fail "the book has broken links"
cmp relay/web/README.md $share/doc/nsn-node/relay/web/README.md || fail "a page outside of docs/ is missing"
[ -z "$(find $share/doc/nsn-node -name '*.gz' ! -name 'changelog*')" ] || fail "a linked file is compressed"
grep -q '^sc-service.*GPL-3' $share/nsn-node/licences/crates.tsv || fail "the list of crates is incomplete"
grep -q '^==== .*quinn ' $share/nsn-node/licences/notices.txt || fail "the licences are incomplete"

step "a viewer finds the relay by its region"
film=$(cat $dir/chain/film.id)
get() {
    offline "$node" content get "$film" --region eu --rpc-url $rpc -o "$dir/$1" && cmp $dir/chain/film "$dir/$1"
}
await 120 "the relay in the region eu" get first

step "the service has its own user, few rights, and levels in the journal"
inside systemd-analyze security --threshold=30 nsn-node >/dev/null || fail "the service is exposed too much"
process=$(inside systemctl show -P MainPID nsn-node)
[ "$(inside stat -c %U "/proc/$process")" = nsn-node ] || fail "the service runs as another user"
logged info "Running JSON-RPC server" || fail "the journal has no messages"
! logged warning "Running JSON-RPC server" || fail "the journal has no levels"

step "the relay raises no alert"
await 120 "the end of the relay's problems" is_quiet

step "a channel as a service, as docs/live-server.md sets it up"
mapfile -t commands < <(example live-server "Run a channel as a service")
inside bash -c "exec ${commands[0]} --rpc $rpc" >$dir/live.log 2>&1 &
await 120 "the channel" grep "waiting for the encoder" $dir/live.log
kill "$(pgrep -P "$(pgrep -P $!)")"
wait $!
cp $dir/root/etc/nsn-node/live-news.key $dir/live.key
echo "NSN_OPTIONS=--rpc $rpc" >$dir/root/etc/nsn-node/live-news.options
inside bash -c "${commands[1]}"
await 30 "the stream key" inside sh -c "${commands[2]} | grep 'its stream key'"
offline ffmpeg -nostdin -v error -re -i scripts/media/sample.mp4 -t 2 -c copy -f flv \
    "rtmp://127.0.0.1/live/$(cat $dir/root/var/lib/nsn-live/news/stream.key)"
inside systemctl reload nsn-live@news
await 30 "the film of the show" inside sh -c "journalctl -u nsn-live@news -o cat | grep -Ex '[0-9a-f]{64}'"

step "a reload refuses wrong settings and applies others"
settings=$dir/root/etc/nsn-node/nsn.toml
echo "unknown = 1" >>$settings
! inside systemctl reload nsn-node 2>/dev/null || fail "wrong settings are accepted"
# 20 MB take ten seconds. Port 80 needs a capability, and a restart.
sed -i '$d; s/^#bytes_per_second .*/bytes_per_second = 2000000/' $settings
printf '[http]\nlisten_addr = "127.0.0.1:80"\n' >>$settings
inside systemctl reload nsn-node
await 20 "the new limit" logged info "settings changed on SIGHUP: shards.server.bytes_per_second"

step "a backup, as docs/backup.md makes it"
identity=$(peer_id)
inside bash -ec "$(example backup Save)" 2>$dir/backup.log || fail "the backup failed"
mv $dir/root/root/nsn-node.tar $dir/

step "an upgrade lets a viewer finish"
wait $packages || fail "the other packages could not be made"
get second >$dir/viewer.log 2>&1 &
viewer=$!
sleep 2
upgrade
logged info "off-chain services stopped" || fail "the service was not stopped in good order"
wait $viewer || fail "the viewer did not get the film"
await 30 "HTTP on port 80" offline curl -sf http://127.0.0.1/health

step "the watchdog restarts a node that hangs"
[ "$(inside systemctl show -P NRestarts nsn-node)" = 0 ] || fail "the service was restarted before"
inside systemctl kill --kill-whom=main -s STOP nsn-node
await 40 "the restart" logged info "Watchdog timeout"

step "apt remove keeps the data, and apt purge leaves nothing"
inside apt-get remove -y nsn-node >/dev/null
! inside sh -c 'grep -qsx nsn-node /proc/[0-9]*/comm' || fail "the service still runs"
! inside test -L /etc/systemd/system/multi-user.target.wants/nsn-node.service || fail "the service is still enabled"
ls $dir/root/var/lib/nsn-node/chains $settings >/dev/null || fail "the data is gone"
inside apt-get purge -y nsn-node >/dev/null
rm -r $dir/root/etc/systemd/system/nsn-node.service.d $dir/root/root/*
left=$(find $dir/root -xdev -name '*nsn*'; grep nsn $dir/root/etc/passwd $dir/root/etc/group) || true
[ -z "$left" ] || fail "left behind: $left"

step "the package of 6e46441 on a disk of its own, with the edited settings and the keys of the backup"
data=/var/lib/nsn-node
inside sh -c "mkdir $data && mount -t tmpfs -o mode=755 tmpfs $data"
put released
cp $dir/nsn-node.tar $dir/root/root/
inside bash -ec "$(example backup Restore 2)" || fail "the backup could not be restored"
await 30 "HTTP on port 80" offline curl -sf http://127.0.0.1/health
[ "$(peer_id)" = "$identity" ] || fail "the restored node has another key"

step "its upgrade asks nothing, and apt purge empties the disk"
upgrade
[ "$(peer_id)" = "$identity" ] || fail "the upgraded node has another key"
inside apt-get purge -y nsn-node >/dev/null || fail "apt purge fails with a mounted disk"
left=$(inside find $data /etc -path "$data/*" -o -path '/etc/*nsn*'; grep nsn $dir/root/etc/passwd) || true
[ -z "$left" ] || fail "left behind: $left"

step "the package without a chain founds a network, and the same command again changes nothing"
put 1
rm $dir/root/etc/nsn-node/chain.json
# A second host, with a cable to the first.
touch $dir/network.second
unshare --net=$dir/network.second sh -ec "ip link set lo up; ip link add cable type veth peer name cable netns $init
    ip address add 10.9.0.2/24 dev cable; ip link set cable up"
offline sh -ec "ip address add 10.9.0.1/24 dev cable; ip link set cable up"
certificate=(--certificate /etc/nsn-node/cert.pem --certificate-key /etc/nsn-node/key.pem)
inside sh -c "cd /etc/nsn-node && openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=node \
    -addext subjectAltName=IP:10.9.0.1,IP:10.9.0.2 -addext basicConstraints=CA:FALSE -keyout key.pem -out cert.pem &&
    chown nsn-node key.pem && cat cert.pem >>/etc/ssl/certs/ca-certificates.crt" 2>$dir/openssl.log
found() {
    inside nsn-node network found club --root "$(jq -r .ss58Address $dir/chain/root.key)" --local --host 10.9.0.1 \
        --region eu --relay --capacity 64GiB "${certificate[@]}" "$@" --key-file - <$dir/chain/account.key &&
        inside systemctl show -P MainPID nsn-node
}
first=$(found) || fail "the network was not founded"
[ "$(found)" = "$first" ] || fail "the repeated command has failed, or restarted the node"
[[ $(found --stun-server 10.9.0.1:3478 2>&1) == *"Edit properties.stunServers"* ]] || fail "a new STUN server is ignored"
inside nsn-node network status || fail "the new network has a problem"
await 60 "the founder on the page" offline sh -c "curl -skf https://127.0.0.1/network | grep 'validator, storage, relay'"
inside systemctl is-enabled --quiet nsn-node || fail "the founder would not start after a reboot"

step "a second node joins for uploads, and both play a film that is uploaded to it"
second() {
    network=$dir/network.second inside "$@"
}
inside nsn-node network invite second --key-file - <$dir/chain/account.key >$dir/root/root/token
ln -s $dir/root/root/second/node.log $dir/second.log
site=$(second nsn-node network join token --dir second --host 10.9.0.2 --region eu --room 64GiB --uploads 1GiB \
    "${certificate[@]}" --key-file - <$dir/chain/one.key) || fail "the second node has not joined"
token=$(second nsn-node upload invite guest --json | jq -r .token)
as_guest() {
    offline curl -fsS --noproxy '*' --cacert $dir/root/etc/nsn-node/cert.pem --oauth2-bearer "$token" "$@"
}
film=$(as_guest -T scripts/media/sample.mp4 "${site}v1/uploads/" | tail -n 1)
for host in 10.9.0.2 10.9.0.1; do
    await 60 "the film at $host" offline env no_proxy='*' ffmpeg -nostdin -xerror -i "https://$host/v1/content/$film.mp4" -f null -
done

step "the upload worker stays stopped without its sandbox"
# It works for the second node, since the package's node is a validator.
overrides=$dir/root/etc/systemd/system/nsn-upload-worker.service.d
mkdir $overrides
printf '[Service]\nNetworkNamespacePath=/proc/%s/ns/net\n' "$(inside cat second/node.pid)" >$overrides/test.conf
inside systemctl daemon-reload
cp $dir/chain/root.key $dir/root/root/films.key
echo 'NSN_OPTIONS="--convert --copies 2"' >$dir/root/etc/nsn-node/upload-worker.options
inside bash -ec "$(example upload-worker "2. Start the worker")" || fail "the upload worker could not be set up"
await 30 "the worker's refusal" inside systemctl is-failed nsn-upload-worker
[ "$(worker ExecMainStatus)" = 64 ] || fail "the worker has ended for another reason"

step "the upload worker converts a film, which the other node plays under its first link"
mv $dir/suggested $dir/root/root/
inside sh -c 'dpkg -i suggested/*.deb' </dev/null >$dir/suggested.log 2>&1 || fail "ffmpeg could not be installed"
worker_key=/etc/nsn-node/upload-worker.key
inside chmod 644 $worker_key
inside systemctl start nsn-upload-worker
uploads_show() {
    as_guest "${site}v1/uploads" | tee $dir/uploads.log | jq -e "$1"
}
await 60 "the worker at its node" uploads_show '.worker.is_running and .worker.converts'
ffmpeg -nostdin -v error -i scripts/media/sample.mp4 -t 2 -c:v mpeg4 -c:a ac3 $dir/camera.mkv
link=$(as_guest -T $dir/camera.mkv "${site}v1/uploads/camera.mkv?register=yes" | grep -o '/film/.*')
await 180 "the finished film" uploads_show 'any(.invitation.links[]; .publication.state == "done")'
is_converted() {
    [[ $(offline env no_proxy='*' ffprobe "https://10.9.0.1/v1/link/${link#/film/}.mp4" 2>&1) == *"Video: h264"* ]]
}
await 60 "the converted film at the other node" is_converted

step "a channel's service makes a lower quality, which is complete when the service stops"
cp $dir/live.key $dir/root/etc/nsn-node/live-small.key
echo "NSN_OPTIONS=--rpc $rpc --qualities 180 --film keep" >$dir/root/etc/nsn-node/live-small.options
inside systemctl start nsn-live@small
await 60 "the channel with qualities" inside sh -c "journalctl -u nsn-live@small | grep 'its stream key'"
offline ffmpeg -nostdin -v quiet -re -i scripts/media/sample.mp4 -c copy -f flv \
    "rtmp://127.0.0.1/live/$(cat $dir/root/var/lib/nsn-live/small/stream.key)" &
await 30 "the lower quality" inside sh -c "ls /var/lib/nsn-live/small/live/*/quality-1"
inside systemctl stop nsn-live@small
grep -q RESOLUTION=320x180 $dir/root/var/lib/nsn-live/small/live/*.mp4 || fail "the film lacks the lower quality"
rm $dir/root/etc/nsn-node/live-small.{key,options}

step "the upload worker has few rights, shares no key with the node, and is restarted by an upgrade"
inside systemd-analyze security --threshold=30 nsn-upload-worker >/dev/null || fail "the worker is exposed too much"
credential=/run/credentials/nsn-upload-worker.service/upload-worker.key
node_key=$data/chains/club/network/secret_ed25519
can_read nsn-upload-worker $credential && can_read nsn-node $node_key || fail "a service cannot read its own key"
! can_read nsn-upload-worker $node_key || fail "the worker can read the node's key"
! can_read nsn-node $worker_key && ! can_read nsn-node $credential || fail "the node can read the worker's key"
process=$(worker MainPID)
[ "$(inside cat "/proc/$process/oom_score_adj")" = 900 ] || fail "the kernel may kill the node instead of ffmpeg"
put 2
[ "$(worker ActiveState)" = active ] && [ "$(worker MainPID)" != "$process" ] || fail "the worker was not restarted"

second sh -c 'kill "$(cat second/node.pid)"'
inside apt-get purge -y nsn-node >/dev/null
rm -r $overrides
left=$(find $dir/root -xdev -name '*upload-worker*'; grep nsn $dir/root/etc/passwd) || true
[ -z "$left" ] || fail "left behind: $left"

if [ $suite = trixie ]; then
    step "the playbook installs, then changes nothing, then upgrades"
    play 1 4
    play 1 0
    play 2 2
fi

step "the container image and the examples"
wait $container || fail "the container does not work"
wait $examples || fail "an example is wrong"
step "success"
