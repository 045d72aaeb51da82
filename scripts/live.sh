#!/usr/bin/env bash
# Tests and measures live streams with the binary in NSN_NODE: real nodes on loopback, and ffmpeg as the encoder.
#
#   scripts/live.sh                    Chromium, VLC and mpv play on while each part of the network fails (two minutes)
#   scripts/live.sh short              a stream through a relay to Chromium, and its film (half a minute)
#   scripts/live.sh shows              untidy encoders and a hanging super-node end in the right films (one minute)
#   scripts/live.sh --long             both; also Firefox, full disks, a lost sender, and the registration of films
#   scripts/live.sh delay [SECONDS]    the delay in all four, at the sender's node, then behind a lossy line [1800 each]
#   scripts/live.sh viewers [SECONDS]  1,000 viewers at two relays, beside a validator [120]
#
# The last two print their results as JSON, and fail if a target is missed.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
. scripts/lib.sh

[ -x "${NSN_NODE:-}" ] || die "NSN_NODE does not name nsn-node" "scripts/test.sh --only 'live streams' builds and names it."
export NSN_BROWSERS=chromium
programs=(--web)
case "${1:-}" in
    "" | shows | viewers) ;;
    short) programs=(--chromium) ;;
    --long | delay) NSN_BROWSERS=chromium,firefox programs+=(--browsers) ;;
    *) die "unknown argument $1" "Usage: scripts/live.sh [short | --long | shows | delay [SECONDS] | viewers [SECONDS]]" ;;
esac
scripts/setup.sh "${programs[@]}" >&2
share_files_with_chromium
ulimit -n "$(ulimit -Hn)"

enter_copy relay/web
node build.js >&2
case "${1:-}" in
    delay | viewers) node "test/live/$1.js" "${@:2}" ;;
    short | shows) node --test --test-reporter=spec "test/live/$1.js" ;;
    --long)
        npm run --silent test:live
        NSN_LONG=1 node --test --test-concurrency=1 --test-reporter=spec test/live/{shows,register}.js
        ;;
    *) npm run --silent test:live ;;
esac
