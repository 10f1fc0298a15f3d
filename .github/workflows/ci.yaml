name: CI

on:
  pull_request:
  push:
    branches: [main]

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: true

jobs:
  images:
    uses: ./.github/workflows/images.yaml

  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: "1.26"
          cache-dependency-path: dev/csi/go.sum
      - uses: mamba-org/setup-micromamba@v2
      - name: Take kopia from the image that the Dockerfile pins
        run: |
          docker build --target kopia --tag kopia .
          docker cp "$(docker create kopia):/bin/kopia" "$RUNNER_TEMP/kopia"
      # The local cluster needs root, cgroups and loop devices.
      - name: Run the default test tier
        run: |
          docker build --target toolchain --tag toolchain .
          docker run --rm --init --privileged --cgroupns=host --workdir /holdfast \
            --volume "$PWD:/holdfast" --volume /var/lib/holdfast --volume /dev:/dev \
            --volume "$(go env GOROOT):/usr/local/go:ro" --volume "$MAMBA_EXE:/usr/local/bin/micromamba:ro" \
            --volume "$RUNNER_TEMP/kopia:/usr/local/bin/kopia:ro" \
            --env GOFLAGS=-buildvcs=false toolchain \
            sh -c 'ln -s /usr/local/go/bin/go /usr/local/bin/ && rustup component add clippy rustfmt && .ci/run'
      - uses: actions/upload-artifact@v4
        with:
          name: site
          path: target/docs/book
      - uses: actions/upload-artifact@v4
        if: failure()
        with:
          name: logs
          path: target/test
