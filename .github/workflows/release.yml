# Builds the downloads of a tag into a draft release. actionlint accepts this file, but it has not run on GitHub yet.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: write

jobs:
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    # The program runs where glibc is at least as new as here.
    container: debian:12
    steps:
      - name: Install Git and GitHub's command
        run: |
          apt-get update
          apt-get install --yes ca-certificates gh git
          git config --system --add safe.directory '*'
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0
          persist-credentials: false
      - name: Build the package, the program, the runtime and their checksums
        run: |
          scripts/setup.sh --build --package
          scripts/release.sh --to "$RUNNER_TEMP/downloads"
          cd "$RUNNER_TEMP/downloads"
          "$GITHUB_WORKSPACE/scripts/runtime.sh"
          sha256sum nsn-runtime-*.wasm >>SHA256SUMS
      - name: Draft the release
        run: gh release create "$GITHUB_REF_NAME" --draft --notes-file CHANGELOG.md "$RUNNER_TEMP"/downloads/*
        env:
          GH_TOKEN: ${{ github.token }}
