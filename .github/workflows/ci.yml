name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  check:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    container:
      image: rust:1.95-bookworm
      # Tests create namespaces and mounts, and leave orphans for an init process to reap.
      options: --privileged --init
    steps:
      - uses: actions/checkout@v5
        with:
          # The gate needs its base commit, and builds the last release from the history.
          fetch-depth: 0
          persist-credentials: false
      - uses: ./.github/actions/set-up
      - name: Run the gate
        env:
          CI_BASE: ${{ github.event.pull_request.base.sha || github.event.before }}
        run: |
          # The first push has no earlier commit, and a forced push may have removed it.
          git cat-file -e "$CI_BASE^{commit}" || unset CI_BASE
          .ci/run

  # What a developer does on a Mac. The scripts in .ci need Linux.
  macos:
    runs-on: macos-15
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: "1.26"
          cache: false
      - run: rustup toolchain install 1.95 --profile minimal --no-self-update && rustup default 1.95
      - name: Run the README's first command
        shell: bash
        run: |
          sh -c "$(grep -m1 '^cargo run' README.md)" | tee "$RUNNER_TEMP/output"
          grep -q '^I hold demo with token [0-9]' "$RUNNER_TEMP/output"
      - name: Test the Go client
        env:
          CONCLAVE_BINARY: ${{ github.workspace }}/target/debug/conclave
        # Without CI, the tests that need a missing program, such as nginx, are skipped.
        run: env -u CI go -C clients/go test -count=1 -timeout 15m ./...
