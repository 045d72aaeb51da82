#!/usr/bin/env bash
# Compiles the workspace's own crates for tests with Clippy, so that the build is also the lint run. Cargo calls this as
# RUSTC_WORKSPACE_WRAPPER, and keeps what it compiled apart for each path of this file. So two checkouts share the build of
# all dependencies, but never take each other's crates. Other shells drop variables such as CARGO_BIN_EXE_nsn-node.
exec clippy-driver "$@"
