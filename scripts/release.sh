#!/usr/bin/env bash
# Builds what is published of a version: the program with the licences of its crates, a Debian package and
# their checksums. Prints the path of the package.
#
#   scripts/release.sh             build everything (30 to 70 minutes on 2 cores)
#     --chain FILE                 put the specification of a chain into the package, so that it joins this
#                                  chain without further settings
#     --program FILE               package this program instead of building one
#     --version VERSION            version of the package [default: see below]
#     --to DIR                     folder for the results [default: ~/.cache/nsn-node/release]
#
# If the program prints the version 0.5.0-HASH, that of its package is 0.5.0+gitTIME.HASH, with
# the time of the commit. So later commits have greater versions, which upgrades need. A development build and
# changed sources get the time of packaging.
#
# The program uses the OpenSSL of the system, and runs where glibc is as new as on the machine that builds it.
set -euo pipefail
here=$PWD
cd "$(dirname "${BASH_SOURCE[0]}")/.."
. scripts/lib.sh

usage() {
    sed -n '2,17s/^# \{0,1\}//p' "${BASH_SOURCE[0]}"
}

chain='' program='' version='' to='' is_changed=no
while [ $# -gt 0 ]; do
    case "$1" in
        --chain | --program | --to)
            [ $# -ge 2 ] || die "$1 needs a path" "$(usage)"
            printf -v "${1#--}" %s "$(cd "$here" && realpath -m "$2")"
            shift
            ;;
        --version)
            version=${2:?"--version needs a value"}
            shift
            ;;
        -h | --help)
            usage
            exit
            ;;
        *) die "unknown argument $1" "$(usage)" ;;
    esac
    shift
done

have dh || die "debhelper is missing" "scripts/setup.sh --package installs it."
nsn_env

dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
tree="$dir/nsn-node"

# The manual comes first, so that a broken link shows before the long build.
scripts/book.sh "$tree/doc/html" >/dev/null
scripts/book.sh --markdown "$tree/doc"

if [ -z "$program" ]; then
    scripts/setup.sh --build
    step "building nsn-node for production (cold: 30 to 70 minutes on 2 cores)"
    WASM_BUILD_TYPE=production cargo build --locked --profile dist -p nsn-node
    git diff --quiet HEAD || is_changed=yes
    program="$CARGO_TARGET_DIR/dist/nsn-node"
fi
[ -x "$program" ] || die "not an executable: $program"
[ -z "$chain" ] || jq -e .genesis "$chain" >/dev/null ||
    die "$chain is not the specification of a chain" "\`nsn-node chain new\` creates one."
printed=$({ "$program" --version || true; } | sed -n '1s/.* \([0-9.]*-[0-9a-z]*\)$/\1/p')
printed=${printed:-$(sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml | head -n 1)-dev}
commit=${printed#*-}
if [ "$commit" = dev ] || [ $is_changed = yes ] || ! built=$(git log -1 --format=%ct "$commit" 2>/dev/null); then
    built=$(date +%s)
fi
version=${version:-${printed%%-*}+git$(date -u -d "@$built" +%Y%m%d%H%M%S).$commit}
to=${to:-$NSN_CACHE/release}
mkdir -p "$to"

cp -r scripts/package/debian "$tree/debian"
mkdir "$tree/monitoring"
cp -r scripts/monitoring/{grafana,alertmanager.yml,nsn.rules.yml,prometheus.yml} "$tree/monitoring/"
cp -r scripts/package/examples "$tree/doc/"
cp scripts/package/Containerfile "$tree/doc/examples/"
scripts/package/licences.py "$tree/licences"
cp LICENSE scripts/package/debian/copyright "$tree/licences/"
# The manual page lists the commands as the program does, with a subsection for each group.
"$program" -h |
    sed -En '/^([^ ].*)?[Cc]ommands:$/,/^$/ { s/^([^ ].*):$/.SS \1/p; s/^  ([a-z-]+) +/.TP\n.B \1\n/p; t; s/^ +//p }' |
    sed '/inserts the commands here/r /dev/stdin' scripts/package/debian/nsn-node.1 >"$tree/nsn-node.1"
# Without debug information, but with the names of functions, which the backtrace of a panic needs.
strip --strip-debug -o "$tree/nsn-node" "$program"
if [ -n "$chain" ]; then
    cp "$chain" "$tree/debian/etc/nsn-node/chain.json"
fi
# The same sources and program give the same package.
SOURCE_DATE_EPOCH=$(git log -1 --format=%ct)
export SOURCE_DATE_EPOCH
cat >"$tree/debian/changelog" <<EOT
nsn-node ($version) unstable; urgency=medium

  * Has nsn-node $printed.

 -- $(sed -n 's/^Maintainer: //p' "$tree/debian/control")  $(date -R -u -d "@$SOURCE_DATE_EPOCH")
EOT

step "packaging $program (up to two minutes)"
(cd "$tree" && DEB_RULES_REQUIRES_ROOT=no debian/rules binary) >"$dir/log" 2>&1 || {
    tail -n 20 "$dir/log" >&2
    die "the package could not be built" "See the output above."
}
package=$(basename "$dir"/*.deb)
plain="nsn-node-$version-$(uname -m)"
cp "$dir/$package" "$to/"
cp "$tree/nsn-node" "$to/$plain"
licences="nsn-node-$version-licences.tar.gz"
tar -czf "$to/$licences" --sort=name --mtime="@$SOURCE_DATE_EPOCH" --owner=0 --group=0 -C "$tree" licences
(cd "$to" && sha256sum "$package" "$plain" "$licences" >SHA256SUMS)
echo "$to/$package"
