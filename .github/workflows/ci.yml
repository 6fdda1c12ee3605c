# Runs .ci/run for each change. For a tag such as v0.2.0, it then builds the release and attaches
# its files to a draft, which a maintainer publishes.
name: CI

on:
  pull_request:
  push:
    branches: [main]
    tags: ["v*"]

permissions:
  contents: read

jobs:
  check:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/setup-go@v5
        with:
          go-version-file: tests/go/go.mod
          cache-dependency-path: "**/go.sum"
      - uses: mamba-org/setup-micromamba@v2
      # A newer clippy has new lints. They should fail the change that raises this version, and no other.
      - run: rustup default 1.95.0
      - run: .ci/run

  release:
    if: github.ref_type == 'tag'
    needs: check
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: Check that the tag is the version of Cargo.toml
        run: grep -xF "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - uses: mamba-org/setup-micromamba@v2
      - name: Install the tools for arm64
        run: |
          sudo apt-get update -q
          sudo apt-get install -q -y qemu-user binutils-aarch64-linux-gnu libgcc-s1-arm64-cross
      - run: docs/deploy/build-release --strict
      - name: Create a draft of the release
        env:
          GH_TOKEN: ${{ github.token }}
        run: >-
          gh release create "$GITHUB_REF_NAME" --draft --verify-tag
          --title "Ringbolt ${GITHUB_REF_NAME#v}" --notes "CHANGELOG.md lists the changes." target/dist/*
