# Builds the images from the Dockerfile, installs them on kind and follows the README. A release publishes the images
# that passed this test.
name: Images

on:
  workflow_call:

permissions:
  contents: read

jobs:
  kind:
    strategy:
      matrix:
        include:
          - {arch: amd64, runner: ubuntu-24.04}
          - {arch: arm64, runner: ubuntu-24.04-arm}
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: azure/setup-helm@v4
      - uses: helm/kind-action@v1
        with:
          cluster_name: kind
          version: v0.30.0
          kubectl_version: v1.34.0
      - run: rustup default 1.100
      - name: Follow the installation guide
        run: cargo run --locked --bin follow-docs -- install
      - name: Follow the README, with a temporary S3 server
        env:
          AWS_ACCESS_KEY_ID: test
          AWS_SECRET_ACCESS_KEY: test-secret
        run: |
          docker run --detach --name s3 --network kind --env AWS_ACCESS_KEY_ID --env AWS_SECRET_ACCESS_KEY \
            chrislusf/seaweedfs:4.18 server -s3 -volume.max=100 -master.volumePreallocate=false
          endpoint="http://$(docker inspect --format '{{.NetworkSettings.Networks.kind.IPAddress}}' s3):8333"
          curl --fail --retry 60 --retry-delay 2 --retry-all-errors --request PUT --aws-sigv4 aws:amz:us-east-1:s3 \
            --user "$AWS_ACCESS_KEY_ID:$AWS_SECRET_ACCESS_KEY" "$endpoint/my-bucket"
          cargo run --locked --bin follow-docs -- readme --endpoint "$endpoint"
      - name: Show the state of the cluster
        if: failure()
        run: |
          kubectl get pods,events --all-namespaces
          kubectl -n holdfast-system logs --selector app.kubernetes.io/component=operator --tail 200
          kubectl -n shop describe holdfast
      - name: Save the images for the release
        if: github.ref_type == 'tag'
        run: |
          mkdir dist
          cd dist
          for name in holdfast-operator holdfast-mover; do
            docker save --output "$name-${GITHUB_REF_NAME#v}-linux-${{ matrix.arch }}.tar" "$name:dev"
          done
          sha256sum -- *.tar > SHA256SUMS
      - uses: actions/upload-artifact@v4
        if: github.ref_type == 'tag'
        with:
          name: images-${{ matrix.arch }}
          path: dist
