# Runs the tests and lints of each change. actionlint accepts this file, but it has not run on GitHub yet.
name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

env:
  # A runner has 14 GB of disk, and never uses the 5 GB of incremental state again.
  CARGO_INCREMENTAL: 0

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    container:
      image: debian:12
      # The tests make network namespaces and mounts, and leave ended processes to an init.
      options: --privileged --init --shm-size 1g
    steps:
      - name: Install Git
        run: |
          apt-get update
          apt-get install --yes ca-certificates git
          git config --system --add safe.directory '*'
      - uses: actions/checkout@v7
        with:
          # The checks compare with released commits.
          fetch-depth: 0
          persist-credentials: false
      - run: .ci/run
