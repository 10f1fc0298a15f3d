# Set the repository variable IMAGE_PREFIX to REGISTRY/PATH. Unless the registry is GitHub's own, also set the
# secrets REGISTRY_USER and REGISTRY_PASSWORD.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

env:
  IMAGE_PREFIX: ${{ vars.IMAGE_PREFIX }}

jobs:
  build:
    strategy:
      matrix:
        # The plugin needs at least the glibc version of these hosts.
        runner: [ubuntu-22.04, ubuntu-22.04-arm]
    runs-on: ${{ matrix.runner }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Check that the tag matches the version
        run: grep -Fx "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - uses: mamba-org/setup-micromamba@v2
      - name: Take kopia from the image that the Dockerfile pins
        run: |
          docker build --target kopia --tag kopia .
          docker cp "$(docker create kopia):/bin/kopia" "$RUNNER_TEMP/kopia"
      - run: rustup default 1.95
      - run: KOPIA_BIN="$RUNNER_TEMP/kopia" cargo xtask dist --image-prefix "${IMAGE_PREFIX:?}"
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.runner }}
          path: target/dist

  publish:
    needs: build
    runs-on: ubuntu-24.04
    permissions:
      contents: write
      packages: write
    steps:
      - uses: actions/download-artifact@v5
        with:
          path: builds
      - name: Merge the builds
        run: |
          mkdir dist
          for build in builds/*; do
            (cd "$build" && sha256sum --check SHA256SUMS)
            cp "$build"/*holdfast* dist/
          done
          cd dist && sha256sum -- *holdfast* > SHA256SUMS
      - name: Push multi-architecture images
        env:
          REGISTRY_USER: ${{ secrets.REGISTRY_USER || github.actor }}
          REGISTRY_PASSWORD: ${{ secrets.REGISTRY_PASSWORD || github.token }}
        run: |
          version="${GITHUB_REF_NAME#v}"
          docker login "${IMAGE_PREFIX%%/*}" --username "$REGISTRY_USER" --password-stdin <<< "$REGISTRY_PASSWORD"
          for name in holdfast-operator holdfast-mover; do
            image="$IMAGE_PREFIX/$name:$version"
            for arch in amd64 arm64; do
              skopeo copy "docker-archive:dist/$name-$version-linux-$arch.tar" "docker://$image-$arch"
            done
            docker buildx imagetools create --tag "$image" "$image-amd64" "$image-arm64"
          done
      - name: Draft the release
        env:
          GH_TOKEN: ${{ github.token }}
        run: gh release create "$GITHUB_REF_NAME" dist/* --repo "$GITHUB_REPOSITORY" --draft --generate-notes
