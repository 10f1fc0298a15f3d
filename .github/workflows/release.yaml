# Pushes the images and the chart, and drafts a release with the plugins for Linux and macOS and their krew manifest.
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
  tests:
    uses: ./.github/workflows/full.yaml

  images:
    uses: ./.github/workflows/images.yaml

  linux:
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Check that the tag matches the version
        run: grep -Fx "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - uses: mamba-org/setup-micromamba@v2
      # The toolchain image has an older glibc than the runner, so the plugin runs on more distributions.
      - name: Package the plugin and the chart
        run: |
          docker build --target toolchain --tag toolchain .
          docker run --rm --workdir /holdfast --volume "$PWD:/holdfast" --volume "$MAMBA_EXE:/usr/local/bin/micromamba:ro" \
            toolchain cargo xtask dist --image-prefix "${IMAGE_PREFIX:?}"
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.runner }}
          path: target/dist

  # `cargo xtask` runs only on Linux, so this job packages the plugin in the same layout as `cargo xtask dist`.
  macos:
    runs-on: macos-26
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: rustup default 1.100 && rustup target add x86_64-apple-darwin
      - name: Build and package the plugin
        run: |
          mkdir dist plugin
          cargo build --locked --release --package kubectl-holdfast --target aarch64-apple-darwin --target x86_64-apple-darwin
          target/aarch64-apple-darwin/release/kubectl-holdfast completion > plugin/kubectl_complete-holdfast
          chmod +x plugin/kubectl_complete-holdfast
          cp LICENSE plugin/
          for pair in aarch64:arm64 x86_64:amd64; do
            cp "target/${pair%:*}-apple-darwin/release/kubectl-holdfast" plugin/
            COPYFILE_DISABLE=1 tar -czf "dist/kubectl-holdfast-${GITHUB_REF_NAME#v}-darwin-${pair#*:}.tar.gz" \
              -C plugin kubectl-holdfast kubectl_complete-holdfast LICENSE
          done
          cd dist
          shasum -a 256 -- *.tar.gz > SHA256SUMS
      - uses: actions/upload-artifact@v4
        with:
          name: macos
          path: dist

  publish:
    needs: [tests, images, linux, macos]
    runs-on: ubuntu-24.04
    permissions:
      contents: write
      packages: write
      id-token: write
      attestations: write
    env:
      DOWNLOAD_URL: ${{ github.server_url }}/${{ github.repository }}/releases/download/${{ github.ref_name }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v5
        with:
          pattern: "!logs-*"
          path: builds
      - run: rustup default 1.100
      - name: Merge the builds and write the krew manifest
        run: cargo xtask dist --merge builds --download-url "$DOWNLOAD_URL"
      - name: Push multi-architecture images and the chart
        id: push
        env:
          REGISTRY_USER: ${{ secrets.REGISTRY_USER || github.actor }}
          REGISTRY_PASSWORD: ${{ secrets.REGISTRY_PASSWORD || github.token }}
        run: |
          version="${GITHUB_REF_NAME#v}"
          docker login "${IMAGE_PREFIX%%/*}" --username "$REGISTRY_USER" --password-stdin <<< "$REGISTRY_PASSWORD"
          for name in holdfast-operator holdfast-mover; do
            image="$IMAGE_PREFIX/$name:$version"
            for arch in amd64 arm64; do
              skopeo copy "docker-archive:target/dist/$name-$version-linux-$arch.tar" "docker://$image-$arch"
            done
            docker buildx imagetools create --tag "$image" "$image-amd64" "$image-arm64"
            digest="$(docker buildx imagetools inspect "$image" --format '{{json .Manifest}}' | jq -er .digest)"
            echo "$name=$digest" >> "$GITHUB_OUTPUT"
          done
          helm registry login "${IMAGE_PREFIX%%/*}" --username "$REGISTRY_USER" --password-stdin <<< "$REGISTRY_PASSWORD"
          helm push "target/dist/holdfast-$version.tgz" "oci://$IMAGE_PREFIX/charts"
      - name: Attest the provenance of the operator image
        uses: actions/attest-build-provenance@v3
        with:
          subject-name: ${{ env.IMAGE_PREFIX }}/holdfast-operator
          subject-digest: ${{ steps.push.outputs.holdfast-operator }}
          push-to-registry: true
      - name: Attest the provenance of the mover image
        uses: actions/attest-build-provenance@v3
        with:
          subject-name: ${{ env.IMAGE_PREFIX }}/holdfast-mover
          subject-digest: ${{ steps.push.outputs.holdfast-mover }}
          push-to-registry: true
      - name: Attest the provenance of the plugins
        uses: actions/attest-build-provenance@v3
        with:
          subject-path: target/dist/kubectl-holdfast-*.tar.gz
      - name: Draft the release
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          cat > notes.md <<NOTES
          Install the operator and the kubectl plugin:

              helm upgrade --install holdfast oci://$IMAGE_PREFIX/charts/holdfast --version ${GITHUB_REF_NAME#v} -n holdfast-system --create-namespace
              kubectl krew install --manifest-url $DOWNLOAD_URL/holdfast.yaml
          NOTES
          gh release create "$GITHUB_REF_NAME" target/dist/* --repo "$GITHUB_REPOSITORY" --draft --notes-file notes.md --generate-notes
