#!/usr/bin/env bash
# Builds the benchmarks in release mode and runs them. Prints one JSON object per line on standard
# output, and progress on standard error.
#
#   scripts/bench.sh [GROUP] [NAME ...] [--quick] [--runs N] [--compare FILE]
#   scripts/bench.sh --check [NAME ...]
#
#   GROUP           chain, overlay, dht, sim, relay, web, keep, nat, line, scale, soak, or all [default: all]
#                   versus is the table of docs/versus.md: each system beside another program, in three runs
#   NAME            run only the benchmarks whose names begin with it, such as chain.feed
#   --quick         run smaller benchmarks, under two minutes per group
#   --runs N        repeat everything, and print the median and the spread of each result at the end
#   --compare FILE  compare the results with the output of an earlier run, on standard error
#   --check         measure what scripts/tolerances.txt lists, with the development build that the tests
#                   use, and fail if a result is worse by more than its tolerance (15 minutes; needs root)
#
# overlay.slots_missed, overlay.subscribers, overlay.users, web.slots_missed and half of keep run a complete node: the binary in
# NSN_NODE, or one that is built with the benchmarks. web also runs Chromium, nginx and ffmpeg, and the verifier of the
# web player in each installed browser. nat, line and scale run cases of scripts/lab.sh, which needs root; line takes an
# hour with --quick.
# sim (scripts/simulate.sh) takes the number of the run as its seed.
# soak (scripts/soak.sh) takes 2.5 hours, and six minutes with --quick.
#
# A missed target is not an error. Exit status 1 means that a benchmark could not run or that --check found
# a worse result, 2 that no benchmark matches. docs/benchmarks.md explains the results.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
. scripts/lib.sh

# Benchmark programs of each group, as PACKAGE:TARGET:PREFIXES. The prefixes are those of its
# results' names.
chain="nsn-chain-view:chain:chain.feed,chain.snapshot,chain.slash_to_score_ms
    pallet-audits:liars:chain.liars nsn-runtime:report_weight:chain.report_block_weight"
overlay="nsn-testnet:overlay:overlay."
dht="nsn-testnet:dht:dht."
relay="nsn-load:relay:relay.hit,relay.miss,relay.coalesce,relay.failover_ms,relay.hedge,relay.crash,relay.absent,relay.index"
web="nsn-load:web:web.players,web.first_frame,web.seek,web.fair_share,web.slots_missed"
keep="nsn-placement:placement:keep.assign,keep.churn pallet-catalogue:year:keep.year
    nsn-load:keep:keep.announce,keep.slots_missed"
nat="nsn-testnet:nat:nat.leak,nat.dial100_s"
sim=
line=
scale=
soak=
groups="chain overlay dht sim relay web keep nat line scale soak"
versus=(sim.gossip sim.burst sim.lookups overlay.versus dht.versus nat.versus line.versus)

# The benchmarks of these programs that run a complete node, whose first build takes an hour.
with_node=overlay.slots_missed,web.slots_missed,keep.slots_missed,keep.announce.start_s

tolerances=scripts/tolerances.txt

usage() {
    sed -n '2,/^set /s/^# \{0,1\}//p' "${BASH_SOURCE[0]}"
}

group=all
names=()
quick=()
compare=
check=
runs=
# With the features of the whole workspace, so that all groups share one build of the dependencies.
build=(--workspace --release)
[ $# -eq 0 ] || case "$1" in
    chain | overlay | dht | sim | relay | web | keep | nat | line | scale | soak | versus | all)
        group=$1
        shift
        ;;
esac
while [ $# -gt 0 ]; do
    case "$1" in
        --quick) quick=(--quick) ;;
        --compare)
            compare=${2:?"--compare wants a file"}
            [ -r "$compare" ] || die "cannot read $compare" "--compare takes the output of an earlier run."
            shift
            ;;
        --runs)
            [[ ${2:-} =~ ^[1-9][0-9]?$ ]] || die "--runs wants a number from 1 to 99"
            runs=$2
            shift
            ;;
        --check) check=yes build=(--workspace) quick=(--quick) ;;
        -h | --help)
            usage
            exit
            ;;
        chain.* | overlay.* | dht.* | sim.* | relay.* | web.* | keep.* | nat.* | line.* | scale.* | soak.*) names+=("$1") ;;
        *)
            say "unknown benchmark or option: $1"
            usage >&2
            exit 2
            ;;
    esac
    shift
done

if [ "$group" = versus ]; then
    group=all
    runs=${runs:-3}
    [ ${#names[@]} -gt 0 ] || names=("${versus[@]}")
fi
runs=${runs:-1}

# The expected results, as JSON.
kept() {
    jq -cR 'select(test("^[a-z]")) | [splits(" +")]
        | { bench: .[0], value: .[1] | tonumber, tolerance: .[2] | tonumber }' $tolerances
}

# Prints the results in the file $2 beside those in the file $1. Returns 1 if one is worse by more than its
# tolerance; by default 10 %, since repeated runs on one machine differ by less.
compare_runs() {
    jq -nr --slurpfile before "$1" --slurpfile now "$2" '
        ($before | INDEX(.bench)) as $before | $now[] | $before[.bench] as $was
        | (if .better == "higher" then -1 else 1 end) as $sign
        | (if $was then (.value - $was.value) / ([$was.value | fabs, 1e-9] | max) * 100 else 0 end) as $change
        | [.bench, $was.value // "-", .value, if $was then "\($change * 10 | round / 10) %" else "new" end,
            (($was.tolerance // 10) as $most | if $change * $sign > $most then "WORSE by more than \($most) %" else empty end),
            (if .target and (.value - .target) * $sign > 0 then "target missed: \(.target)" else empty end)]
        | @tsv' | awk -F'\t' '
            { printf "%-40s %14s %14s %9s", $1, $2, $3, $4; for (i = 5; i <= NF; i++) printf "  %s", $i; print "" }
            $5 ~ /^WORSE/ { worse = 1 }
            END { exit worse }'
}

scripts/setup.sh --build
nsn_env
# The overlay benchmarks open up to two sockets per peer.
ulimit -n "$(ulimit -Hn)"

# Whether a program with the result prefixes $1, separated by commas, has a requested benchmark.
wanted() {
    local name prefix
    [ ${#names[@]} -gt 0 ] || return 0
    for name in "${names[@]}"; do
        for prefix in ${1//,/ }; do
            [[ $name == "$prefix"* || $prefix == "$name"* ]] && return 0
        done
    done
    return 1
}

# Whether the result with the name $1 was requested.
asked() {
    local name
    [ ${#names[@]} -gt 0 ] || return 0
    for name in "${names[@]}"; do
        [[ $1 != "$name"* ]] || return 0
    done
    return 1
}

[ "$group" = all ] || groups=$group
results=$(mktemp)
trap 'rm -f "$results" "$results.kept"' EXIT
if [ -n "$check" ]; then
    compare=$results.kept
    kept | while IFS= read -r expected; do
        ! asked "$(jq -r .bench <<<"$expected")" || printf '%s\n' "$expected"
    done >"$compare"
    [ -s "$compare" ] || { say "$tolerances has no result that matches ${names[*]}" && exit 2; }
    mapfile -t names < <(jq -r .bench "$compare")
fi
failed=()

# What was measured, and where. It is added to each result. Of a program in NSN_NODE only the version is known.
build_name=release
[ -z "$check" ] || build_name=development
provenance=$(jq -cn --arg commit "$(git describe --always --dirty --abbrev=8 --exclude='*')" \
    --arg build "$build_name${NSN_NODE:+, except for given_node}" \
    --arg processor "$(sed -n 's/^model name[^:]*: //p' /proc/cpuinfo | head -n 1)" --argjson cores "$(nproc)" \
    --arg given_node "${NSN_NODE:+$("$NSN_NODE" --version)}" '$ARGS.named | map_values(select(. != ""))')

# Builds and runs the programs of the group $1.
run_group() {
    local program package target prints executable built programs=${!1} builds=()
    for program in $programs; do
        IFS=: read -r package target prints <<<"$program"
        ! wanted "$prints" || builds+=(--bench "$target")
    done
    [ ${#builds[@]} -gt 0 ] || return 0
    [[ $with_node != *"$1".* ]] || ! wanted $with_node || build_node
    step "building the benchmarks of $1 with ${build[*]} (cold: about 25 minutes on 2 cores, warm: seconds)"
    built=$(cargo build "${build[@]}" --locked --message-format json-render-diagnostics "${builds[@]}" |
        jq -r 'select(.executable != null) | "\(.target.kind[0]):\(.target.name):\(.executable)"') ||
        die "the benchmarks could not be built"
    for program in $programs; do
        IFS=: read -r package target prints <<<"$program"
        wanted "$prints" || continue
        step "running $target of $package"
        executable=$(sed -n "s/^bench:$target://p" <<<"$built")
        "$executable" ${names[@]+"${names[@]}"} ${quick[@]+"${quick[@]}"} | take_results ||
            failed+=("$target of $package")
    done
}

# Prints and stores the requested results; other lines go to standard error. Works line by line, so
# that each result appears at once. Those of one run among several count as progress.
take_results() {
    local line name
    while IFS= read -r line; do
        [[ $line == {* ]] || { printf '%s\n' "$line" >&2 && continue; }
        name=$(jq -r .bench <<<"$line")
        asked "$name" || continue
        jq -c --argjson provenance "$provenance" \
            '{bench, value, unit, better, target, detail} | del(.target | nulls) + $provenance' <<<"$line" |
            tee -a "$results" >&$((runs > 1 ? 2 : 1))
    done
}

# Prints the median run of each result, with the lowest and highest value of all its runs.
merge_runs() {
    jq -cs 'group_by(.bench)[] | sort_by(.value)
        | .[length / 2 | floor] + { runs: length, spread: [first.value, last.value] }' "$results"
}

# Builds nsn-node, unless NSN_NODE names one.
build_node() {
    [ -z "${NSN_NODE:-}" ] || return 0
    NSN_NODE=$(build_program nsn-node)
    export NSN_NODE
}

# Builds the program $1, and prints its path. With a benchmark beside it, its dependencies have the same features.
build_program() {
    step "building $1 with ${build[*]} (cold: about an hour on 2 cores, warm: seconds)"
    cargo build "${build[@]}" --locked --message-format json-render-diagnostics --bin "$1" --bench web |
        jq -r --arg name "$1" 'select(.target.name == $name) | .executable // empty' || die "$1 could not be built"
}

# Runs the benchmark $1 with the command $2..., to which it appends the requested cases.
run_cases() {
    wanted "$1" || return 0
    build_node
    local name cases=()
    for name in ${names[@]+"${names[@]}"}; do
        [[ $name != "$1".* ]] || cases+=("${name#"$1".}")
    done
    NSN_ALLOW_MISSES=1 "${@:2}" ${cases[@]+"${cases[@]}"} | take_results || failed+=("$1")
}

# Runs the requested cases of the lab's group $1, by default $2... or all of them.
run_lab() {
    local name cases=()
    for name in ${names[@]+"${names[@]}"}; do
        [[ $name != "$1".* || $name =~ ^nat.(leak|dial) ]] || cases+=("${name#"$1".}")
    done
    [ ${#names[@]} = 0 ] && cases=("${@:2}") || [ ${#cases[@]} -gt 0 ] || return 0
    build_node
    if [ -z "${NSN_LINE:-}" ]; then
        build_program nsn-load >/dev/null
        build_program nsn-idle-peers >/dev/null
        NSN_LINE=$(build_program nsn-line)
    fi
    NSN_REQUIRE_NATLAB=1 NSN_LINE=$NSN_LINE scripts/lab.sh "$1" \
        ${cases[@]+"${cases[@]}"} ${quick[@]+"${quick[@]}"} | take_results || failed+=("$1")
}

# Runs the simulator's scenario $1 with the options $2....
simulate() {
    wanted "sim.$1" || return 0
    scripts/simulate.sh "$@" --seed "$seed" | take_results || failed+=("sim.$1")
}

# Runs the requested scenarios of the simulator.
run_simulator() {
    seed=$((${seed:-0} + 1))
    if [ ${#quick[@]} -gt 0 ]; then
        simulate gossip --nodes 50
        simulate lookups --nodes 50
        return
    fi
    simulate gossip --nodes 1000
    simulate burst
    simulate lookups
    simulate faults
    simulate day
}

# Runs the soak test.
run_soak() {
    wanted soak. || return 0
    build_node
    local hours=2.5
    [ ${#quick[@]} -eq 0 ] || hours=0.1
    scripts/soak.sh --hours $hours | take_results || failed+=(soak)
}

# Builds the web player, which the browsers of the benchmarks load.
build_player() {
    scripts/setup.sh --web
    step "building the web player (seconds)"
    (cd relay/web && npm_packages && npm run --silent build) >&2 ||
        die "the web player could not be built" "See the output above."
}

# Measures the verifier of the web player in each installed browser.
run_verifier() {
    wanted web.verifier_mb_s || return 0
    NSN_ALLOW_MISSES=1 NSN_BROWSERS=installed node relay/web/test/browsers/speed.js | take_results || failed+=(web.verifier_mb_s)
}

# Measures the players of films and live streams.
run_players() {
    run_cases web.watch_page node relay/web/test/pages/speed.js
    run_cases web.adaptation node relay/web/test/pages/adaptation.js ${quick[@]+--runs 1}
    run_cases web.live_delay scripts/live.sh delay ${quick[@]+--runs 1}
    run_cases web.recording_start scripts/live.sh recording-start ${quick[@]+--runs 1 --minutes 60}
}

# Measures the subscribers of gossip at one node.
run_subscribers() {
    wanted overlay.subscribers || return 0
    scripts/setup.sh --npm
    build_node
    NSN_ALLOW_MISSES=1 node node/js/test/subscribers.js ${quick[@]+30} | take_results || failed+=(overlay.subscribers)
}

# Measures the users who send through one node.
run_users() {
    wanted overlay.users || return 0
    build_node
    NSN_ALLOW_MISSES=1 scripts/clients.sh accounts ${quick[@]+30} | take_results || failed+=(overlay.users)
}

for each in $(for _ in $(seq "$runs"); do echo "$groups"; done); do
    [ "$each" != web ] || ! wanted web.first_frame,web.seek,web.verifier_mb_s,web.watch_page,web.adaptation || build_player
    run_group "$each"
    [ "$each" != overlay ] || run_subscribers
    [ "$each" != overlay ] || run_users
    [ "$each" != web ] || run_verifier
    [ "$each" != web ] || run_players
    [ "$each" != relay ] || run_cases relay.live_viewers scripts/live.sh viewers ${quick[@]+45}
    [ "$each" != sim ] || run_simulator
    [ "$each" != nat ] || run_lab nat matrix nostun cold_start rebind versus
    [[ $each != line && $each != scale ]] || run_lab "$each"
    [ "$each" != soak ] || run_soak
done
if [ "$runs" -gt 1 ]; then
    merged=$(merge_runs)
    [ -z "$merged" ] || tee "$results" <<<"$merged"
fi

worse=
if [ -n "$compare" ]; then
    printf '\n%-40s %14s %14s %9s\n' benchmark before now change >&2
    compare_runs "$compare" "$results" >&2 || worse=yes
fi
[ ${#failed[@]} -eq 0 ] || die "could not run: ${failed[*]}" "See the output above."
if [ ! -s "$results" ]; then
    say "no benchmark in the group $group matches ${names[*]}"
    exit 2
fi
if [ -n "$check" ]; then
    missing=$(jq -nr --slurpfile kept "$compare" '[$kept[].bench] - [inputs.bench] | join(", ")' "$results")
    [ -z "$missing" ] || die "no benchmark has measured $missing" "Correct the names in $tolerances."
fi
[ "$check$worse" != yesyes ] ||
    die "a result is worse than in $tolerances by more than its tolerance" \
        "The table above marks it. Other load changes results; scripts/bench.sh --check NAME repeats one."
