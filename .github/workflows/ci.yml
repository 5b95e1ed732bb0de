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
          # The interfaces are compared with the commits of releases.
          fetch-depth: 0
          persist-credentials: false
      - uses: ./.github/actions/set-up
      # Which commits passed, and which parts did not.
      - uses: actions/cache/restore@v5
        with:
          path: ~/.cache/conclave/gate
          key: gate-${{ github.run_id }}-${{ github.run_attempt }}
          restore-keys: gate-
      - run: .ci/run
      - uses: actions/cache/save@v5
        if: always()
        with:
          path: ~/.cache/conclave/gate
          key: gate-${{ github.run_id }}-${{ github.run_attempt }}
