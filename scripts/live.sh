#!/usr/bin/env bash
# Tests and measures live streams with the binary in NSN_NODE: real nodes on loopback, and ffmpeg as the encoder.
#
#   scripts/live.sh                    Chromium, VLC and mpv play on while each part of the network fails (two minutes)
#   scripts/live.sh short              a stream through a relay to Chromium, and its film (half a minute)
#   scripts/live.sh shows              untidy encoders and a hanging super-node end in the right films (one minute)
#   scripts/live.sh hls                the playlists follow the rules of HLS (one minute)
#   scripts/live.sh playback           what page and element do for the viewer of a stream
#   scripts/live.sh recordings         recordings are film files
#   scripts/live.sh conversion         --qualities, also while ffmpeg is killed or stopped
#   scripts/live.sh qualities          page and element change the quality with their line
#   scripts/live.sh variants           HLS players, VLC and mpv get the qualities and the past
#   scripts/live.sh rewind             page and element rewind, pause, and go on in the film
#   scripts/live.sh past               relays fetch, verify and withhold old parts
#   scripts/live.sh denied             a denied recording does not play under its live addresses
#   scripts/live.sh relay-line         the qualities at a relay behind a lossy or slow line
#   scripts/live.sh versions           each program of version 0.2.0 among new ones (needs NSN_RELEASED)
#   scripts/live.sh compatibility      VLC, mpv, HLS libraries and the released element play a stream and its recording
#                                      (two minutes; needs the repository's history)
#   scripts/live.sh --long             the first, `shows`, `hls`, `recordings`, `conversion`, `compatibility` and `versions`; also
#                                      Firefox, an imitated iPhone, full disks, a lost sender, and the registration of films
#
# NSN_BROWSERS names other browsers for these tests, separated by commas: chromium, firefox, iphone.
#
# The benchmarks print their results as JSON, and fail if a target is missed:
#
#   scripts/live.sh viewers [SECONDS]  1,000 viewers at two relays, beside a validator [120]
#   scripts/live.sh recording-start [page] [element] [--minutes 240] [--runs 3]
#                                      the start of a long recording at 2 Mbit/s
#   scripts/live.sh rewind-start [page] [element] [memory] [--minutes 60] [--runs 3]
#                                      the start of a long running stream at a cold relay, and the memory of a relay
#   scripts/live.sh delay SECONDS      one run of this length, of the cases node, relay, vlc, mpv and firefox
#   scripts/live.sh delay [CASE ...] [--seconds 45] [--runs 3] [--parallel 4]
#                                      the cases whose names begin so, four at a time [all, which takes 18 minutes]
#
#   node.page, node.element            the delay in Chromium at the sender's node
#   relay.page, relay.element          the same at a relay behind a round trip of 50 ms and 1 % loss
#   gaps.page, gaps.element            stalls and speed at 5 Mbit/s, with a gap of 2.5 s every 15 s
#   far.300ms, far.600ms               the verifying element keeps up at 2 Mbit/s with this round trip
#   slow.page, slow.element            a viewer with 0.7 Mbit/s gets a message
#   half.page, half.element            the line falls to half the rate of a stream with qualities, and returns
#   quality.first, .second, .sound     the delay of each quality
#   hls.node, hls.mediamtx             the delay of hls.js with catch-up; the second needs mediamtx in PATH
#   vlc, mpv, firefox                  their delay, each as .node and .relay
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
. scripts/lib.sh

[ -x "${NSN_NODE:-}" ] || die "NSN_NODE does not name nsn-node" "scripts/test.sh --only 'live streams' builds and names it."
browsers=chromium
programs=(--web)
case "${1:-}" in
    "" | shows | hls | playback | recordings | compatibility | viewers | recording-start) ;;
    conversion | qualities | variants | rewind | past | denied | relay-line | versions | rewind-start) ;;
    short) programs=(--chromium) ;;
    delay)
        programs+=(--browsers)
        [[ ! ${2:-} =~ ^[0-9]+$ ]] || set -- delay node relay vlc mpv firefox --runs 1 --seconds "${@:2}"
        ;;
    --long) browsers=chromium,firefox,iphone ;;
    *) die "unknown argument $1" "The first lines of scripts/live.sh list the arguments." ;;
esac
export NSN_BROWSERS=${NSN_BROWSERS:-$browsers}
export NSN_REPOSITORY=$PWD
[[ ! $NSN_BROWSERS =~ firefox|webkit ]] || programs+=(--browsers)
scripts/setup.sh "${programs[@]}" >&2
share_files_with_chromium
ulimit -n "$(ulimit -Hn)"

enter_copy relay/web
node build.js >&2
case "${1:-}" in
    delay | viewers | recording-start | rewind-start) node "test/live/$1.js" "${@:2}" ;;
    --long)
        npm run --silent test:live
        NSN_LONG=1 node --test --test-concurrency=1 --test-reporter=spec test/live/{shows,register,hls,recordings,conversion,compatibility,versions}.js
        ;;
    "") npm run --silent test:live ;;
    *) node --test --test-reporter=spec "test/live/$1.js" ;;
esac
