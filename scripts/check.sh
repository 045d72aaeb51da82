#!/usr/bin/env bash
# Checks what needs no build: format, links, quotes and figures in documents, direction of
# the crates, the version of the runtime, and tests that nothing runs. Takes seconds.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
. scripts/lib.sh
nsn_env
cargo fmt --all --check
scripts/quotes.py
scripts/links.py
scripts/figures.py
scripts/crates.py
scripts/spec_version.py
scripts/orphans.py
