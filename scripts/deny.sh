#!/usr/bin/env bash
# Checks all dependencies with cargo-deny: advisories, licences and sources.
#
#   scripts/deny.sh               all checks; fails if the advisory database cannot be fetched
#   scripts/deny.sh --offline     only licences and sources
#   scripts/deny.sh --advisories  only advisories; says that it has skipped them if the database cannot be fetched
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
. scripts/lib.sh

checks="advisories licenses bans sources"
case "${1:-}" in
    "") ;;
    --offline) checks="licenses bans sources" ;;
    --advisories) checks=advisories ;;
    *) die "unknown argument $1" "Usage: scripts/deny.sh [--offline | --advisories]" ;;
esac
scripts/setup.sh --deny
nsn_env
if [ "$checks" = advisories ] && ! timeout 300 cargo deny fetch db; then
    say "SKIPPED: advisories were not checked, since their database cannot be fetched"
    exit
fi
# shellcheck disable=SC2086 # a list of words
cargo deny check $checks ||
    die "cargo-deny found something, or could not fetch the advisory database" \
        "See its report above. Without network access, use: scripts/deny.sh --offline"
