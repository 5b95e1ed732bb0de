# Runs every part of the gate. Then builds and tests the packages and container images for x86-64
# and arm64, and keeps them as an artifact. It publishes nothing.
name: Packages

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  check:
    uses: ./.github/workflows/nightly.yml

  package:
    needs: check
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    container:
      image: rust:1.95-bookworm
      # The tests run in roots that debootstrap makes.
      options: --privileged --init
    steps:
      - uses: actions/checkout@v5
        with:
          # The last release is built from the history, and `cargo install --git` cannot fetch from a shallow clone.
          fetch-depth: 0
          persist-credentials: false
      - name: Check that the tag names the version
        if: github.ref_type == 'tag'
        run: grep -Fx "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - uses: ./.github/actions/set-up
      - name: Install the tools for arm64 and for images
        run: |
          dpkg --add-architecture arm64
          apt-get update -q
          apt-get install -q -y --no-install-recommends buildah gcc-aarch64-linux-gnu libc6-dev libc6-dev:arm64
          rustup target add aarch64-unknown-linux-gnu
      - run: .ci/package
      - run: .ci/package-test
      - uses: actions/upload-artifact@v6
        with:
          name: packages
          path: target/dist
          if-no-files-found: error
