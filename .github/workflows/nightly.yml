# Runs every part of `.ci/run all` on a machine of its own.
name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
  workflow_call:

permissions:
  contents: read

jobs:
  plan:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      parts: ${{ steps.list.outputs.parts }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - id: list
        shell: bash
        run: |
          .ci/run --list all | sed -n 's/^Parts: //p' | jq -Rr '"parts=\(split(" "))"' >>"$GITHUB_OUTPUT"

  part:
    needs: plan
    name: ${{ matrix.part }}
    strategy:
      fail-fast: false
      matrix:
        part: ${{ fromJSON(needs.plan.outputs.parts) }}
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    container:
      image: rust:1.95-bookworm
      # Tests create namespaces and mounts, and leave orphans for an init process to reap.
      options: --privileged --init
    env:
      CARGO_INCREMENTAL: 0
      PART: ${{ matrix.part }}
    steps:
      - uses: actions/checkout@v5
        with:
          # Some parts need the commits of releases.
          fetch-depth: 0
          persist-credentials: false
      - uses: ./.github/actions/set-up
      - run: .ci/run "$PART"
