#!/usr/bin/env bash
# Runs the overlay, and stock libp2p beside it, on a simulated internet in virtual time. Prints one JSON object per line
# on standard output, and progress on standard error. The same arguments give the same results.
#
#   scripts/simulate.sh gossip | burst | large | cuts | lookups | faults | day | self-test [OPTION]...
#
# `scripts/simulate.sh SCENARIO --help` lists the options, and docs/design/simulator.md explains the results.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
. scripts/lib.sh

scripts/setup.sh --build
nsn_env

# The simulator needs another futures-timer, and Cargo would write that into Cargo.lock. So it is built in a folder of
# links to the checkout, with a new copy of that file. All other dependencies are thus those of the product.
workspace="$NSN_CACHE/simulator/$(cksum <<<"$PWD" | cut -d ' ' -f 1)"
mkdir -p "$workspace"
ln -sf -t "$workspace" "$PWD"/{.cargo,Cargo.toml,clippy.toml,node,p2p,pallets,relay,runtime,scripts}
cp Cargo.lock "$workspace"

step "building the simulator (eight minutes on 2 cores the first time, seconds if nothing has changed)"
# The crate getrandom looks its function up at run time, and finds only one that the program exports.
(cd "$workspace" && NSN_SIMULATOR_TIMER=1 cargo rustc --quiet --profile simulator --package nsn-simulator --bin nsn-simulator \
    --config 'patch.crates-io.futures-timer.path="p2p/simulator/timer"' -- -Clink-arg=-Wl,--export-dynamic-symbol=getrandom)

ulimit -n "$(ulimit -Hn)"
# Two sources of randomness bypass libc: the processor's generator, which aws-lc uses, and the addresses of the program,
# from which foldhash takes its seed.
OPENSSL_ia32cap='~0x4000000000000000:~0x40000' exec setarch --addr-no-randomize "$CARGO_TARGET_DIR/simulator/nsn-simulator" "$@"
