# Runs the default test tier, or one stage of the full tier, on a local cluster.
name: Test

on:
  workflow_call:
    inputs:
      stage:
        description: A stage of the full tier. If empty, the default tier runs.
        type: string
        default: ""

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: ${{ inputs.stage && 360 || 90 }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
          # The upgrade drill builds an earlier commit.
          fetch-depth: 0
      - uses: actions/setup-go@v6
        with:
          go-version: "1.27"
          cache-dependency-path: dev/csi/go.sum
      - uses: mamba-org/setup-micromamba@v2
      # The local cluster needs root, cgroups and loop devices.
      - name: Run the tests
        env:
          STAGE: ${{ inputs.stage }}
        run: |
          docker build --target toolchain --tag toolchain .
          docker run --rm --init --privileged --cgroupns=host --workdir /holdfast \
            --volume "$PWD:/holdfast" --volume /var/lib/holdfast --volume /dev:/dev \
            --volume "$(go env GOROOT):/usr/local/go:ro" --volume "$MAMBA_EXE:/usr/local/bin/micromamba:ro" \
            --env GOFLAGS=-buildvcs=false --env STAGE toolchain sh -ec '
              ln -s /usr/local/go/bin/go /usr/local/bin/
              rustup component add clippy rustfmt
              [ -n "$STAGE" ] || exec .ci/run
              apt-get update
              DEBIAN_FRONTEND=noninteractive apt-get install --yes --no-install-recommends postgresql sqlite3 \
                mariadb-server rocksdb-tools
              .ci/run --full --only "$STAGE"'
      - name: Fail if the stage ran no test, or skipped one that needs none of Cozystack, Velero and MongoDB
        if: inputs.stage
        env:
          STAGE: ${{ inputs.stage }}
        run: |
          awk -F '\t' -v stage="$STAGE" '
            $2 == stage && $4 == "Passed" { passed = 1 }
            NR > 1 && $4 != "Passed" && $4 !~ /HOLDFAST_E2E_(COZYSTACK|VELERO)|mongod/ { print; failed = 1 }
            END { if (!passed) print "No test passed in stage " stage; exit (failed || !passed) }
          ' target/test/results.tsv
      - uses: actions/upload-artifact@v4
        if: inputs.stage == ''
        with:
          name: site
          path: target/docs/book
      - uses: actions/upload-artifact@v4
        if: failure()
        with:
          name: logs-${{ inputs.stage || 'default' }}
          path: target/test
