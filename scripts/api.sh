#!/usr/bin/env bash
# Compares what programs rely on with a released version. Prints each change that breaks one, and then fails.
#
#   scripts/api.sh CHECK [COMMIT]    COMMIT is one of node/tests/released [default: the last release]
#
#   rust       the public items of nsn-service and the pallets (four minutes, and ten more the first time)
#   npm        the exports and types of both npm packages
#   modules    the exports of the modules that a node serves below /web/, by default of all releases with a record
#   problems   the kinds of problems that fail `nsn-node doctor`, or raise an alert
#
#   scripts/api.sh record COMMIT     write that release's records for the last two checks
#
# `modules` and `problems` examine the program in NSN_NODE, and `record` needs the released one there.
# docs/reference/compatibility.md says which changes pass.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
. scripts/lib.sh

records=$PWD/node/tests/released
checks=relay/web/test/released
crates=(nsn-service pallet-validators pallet-{audits,catalogue,reputation}{,-runtime-api})

usage() {
    sed -n '2,/^set /s/^# \{0,1\}//p' scripts/api.sh
}

last_release() {
    basename -a "$records"/*/ | while read -r commit; do
        echo "$(git rev-list --count "$commit") $commit"
    done | sort -n | tail -n 1 | cut -d' ' -f2
}

# Writes rustdoc's JSON for the workspace in the folder $1 into the folder $2: that of the compared crates, and of the
# workspace's crates that they depend on.
document() (
    cd "$1"
    local to=$2 names name
    mkdir -p "$to"
    # JSON is unstable. In Cargo's own environment, this variable would make it compile many dependencies again.
    printf '#!/bin/sh\nRUSTC_BOOTSTRAP=1 exec rustdoc "$@"\n' >"$to/rustdoc"
    # Cargo keeps the crates of two checkouts apart if the path of this file differs.
    printf '#!/bin/sh\nexec "$@"\n' >"$to/rustc"
    chmod +x "$to/rustdoc" "$to/rustc"

    mapfile -t names < <(cargo tree "${crates[@]/#/--package=}" --edges normal --prefix none | awk '/ \(\// { print $1 }' | sort -u)
    # Cargo writes a crate's documentation again if its HTML is missing.
    for name in "${names[@]//-/_}"; do rm -rf "$CARGO_TARGET_DIR/doc/$name"; done
    RUSTDOC=$to/rustdoc RUSTC_WORKSPACE_WRAPPER=$to/rustc RUSTDOCFLAGS="-Zunstable-options --output-format=json --cap-lints=allow" \
        cargo doc --lib --no-deps "${names[@]/#/--package=}" >&2
    for name in "${names[@]//-/_}"; do mv "$CARGO_TARGET_DIR/doc/$name.json" "$to/"; done
)

check_rust() {
    scripts/setup.sh --api
    nsn_env
    # Today's versions of the dependencies, so that Cargo checks those only once.
    cp Cargo.lock "$released/"
    document "$released" "$NSN_CACHE/api/$release"
    document . "$NSN_CACHE/api/today"
    scripts/rust_api.py "$NSN_CACHE/api/$release" "$NSN_CACHE/api/today" "${crates[@]//-/_}"
}

check_npm() {
    local root=$PWD package status=0
    for package in relay/web node/js; do
        ln -s "$root/$package/node_modules" "$released/$package/"
        npm --prefix "$released/$package" run --silent build >&2
        (
            enter_copy $package
            npm run --silent build >&2 && node "$root/$checks/packages.js" "$released/$package" "$PWD"
        ) || status=1
    done
    return $status
}

case "$#:${1:-}" in
    1:-h | 1:--help)
        usage
        exit
        ;;
    [12]:rust | [12]:npm) ;;
    [12]:modules | [12]:problems | 2:record)
        [ -x "${NSN_NODE:-}" ] || die "NSN_NODE does not name nsn-node" "scripts/run.sh --once builds it, and prints its path."
        ;;
    *) die "wrong arguments: $*" "$(usage)" ;;
esac
release=${2:-$(last_release)}
[ -d "$records/$release" ] || die "$release is no release" "node/tests/released has a folder for each."

released=$(mktemp -d)
trap 'rm -rf "$released"' EXIT
git archive "$release" | tar x -C "$released" ||
    die "the repository has no commit $release" "git fetch --unshallow gets the whole history."
[ "$1" = rust ] || scripts/setup.sh --npm

case "$1" in
    rust) check_rust ;;
    npm) check_npm ;;
    modules)
        mapfile -t files < <(find "$records/${2:-}" -name modules.txt)
        node $checks/modules.js compare "${files[@]}"
        ;;
    problems) node $checks/problems.js compare "$released" "$records/$release/problems.txt" ;;
    record)
        node $checks/modules.js record "$released" >"$released/modules.txt"
        node $checks/problems.js record "$released" >"$released/problems.txt"
        mv "$released"/{modules,problems}.txt "$records/$release/"
        ;;
esac
