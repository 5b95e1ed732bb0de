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
      - run: .ci/run
        env:
          # A new container does not know which commit passed last.
          CI_BASE: ${{ github.event.pull_request.base.sha || github.event.before }}
