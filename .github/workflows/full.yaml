# Runs the stages of `cargo xtask test --full` side by side, every week and before a release.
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
        stage: [lint, clippy, unit, model, control-plane, e2e, backends, two-nodes, drills, release]
    uses: ./.github/workflows/test.yaml
    with:
      stage: ${{ matrix.stage }}
