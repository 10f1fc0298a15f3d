# Runs the stages of `cargo xtask test --full` side by side and checks security advisories, every week and before a release.
name: Full tests

on:
  schedule:
    - cron: "17 2 * * 1"
  workflow_dispatch:
  workflow_call:

permissions:
  contents: read

jobs:
  stage:
    strategy:
      fail-fast: false
      matrix:
        stage: [lint, clippy, unit, model, control-plane, e2e, backends, two-nodes, ipv6, drills, release]
    uses: ./.github/workflows/test.yaml
    with:
      stage: ${{ matrix.stage }}

  # Advisories appear without any change to the code, and need the network, so no test tier checks them.
  advisories:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: EmbarkStudios/cargo-deny-action@v2
        with:
          command: check advisories
          rust-version: stable
