# Publishes a release when the tag vVERSION is pushed and the tests have passed.
name: release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  test:
    uses: ./.github/workflows/test.yml

  build:
    runs-on: ubuntu-24.04
    # `cargo xtask dist` installs Debian packages as root, and puts this system's glibc into the image.
    container: rust:1.100-bookworm
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: Check that the tag names the workspace's version
        run: grep -Fx "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - uses: actions/setup-node@v4
        with:
          node-version: 26
      - uses: mamba-org/setup-micromamba@d7c9bd84e824b79d2af72a2d4196c7f4300d3476 # v3.0.0
        with:
          micromamba-version: 2.0.5-0
          init-shell: none
      - name: Build
        run: |
          export D7Y_COMMIT="${GITHUB_SHA::7}"
          apt-get update
          apt-get install -y protobuf-compiler
          rustup target add aarch64-unknown-linux-gnu
          image=ghcr.io/${GITHUB_REPOSITORY,,}
          sed -i "s|repository: localhost/d7y|repository: $image|; s|nodeRepository: \"\"|nodeRepository: $image-node|" deploy/helm/values.yaml
          cargo xtask dist --arch amd64,arm64
      - uses: actions/upload-artifact@v4
        with:
          name: dist
          path: target/dist

  publish:
    needs: [test, build]
    runs-on: ubuntu-24.04
    permissions:
      contents: write
      packages: write
    env:
      GH_TOKEN: ${{ github.token }}
    steps:
      - uses: actions/download-artifact@v4
        with:
          name: dist
      - name: Push the image and the chart
        run: |
          image=ghcr.io/${GITHUB_REPOSITORY,,} version=${GITHUB_REF_NAME#v}
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          for variant in "" -node; do
            for arch in amd64 arm64; do
              skopeo copy "oci-archive:d7y$variant-$version-$arch.oci.tar" "docker://$image$variant:$version-$arch"
            done
            docker buildx imagetools create --tag "$image$variant:$version" "$image$variant:$version"-{amd64,arm64}
          done
          helm push "d7y-$version.tgz" "oci://$image/charts"
      # GitHub makes a new package private, and its owner can change that only by hand.
      - name: Check that the image and the chart can be pulled without a login
        if: ${{ !github.event.repository.private }}
        run: |
          image=ghcr.io/${GITHUB_REPOSITORY,,} version=${GITHUB_REF_NAME#v} status=0
          for package in "$image" "$image-node" "$image/charts/d7y"; do
            if ! skopeo inspect --no-creds --raw "docker://$package:$version" >/dev/null; then
              echo "::error::Failed to pull $package:$version without a login. Make the package public in its settings, then run this job again."
              status=1
            fi
          done
          exit "$status"
      - name: Publish the packages
        run: gh release create "$GITHUB_REF_NAME" --repo "$GITHUB_REPOSITORY" --verify-tag --generate-notes ./*
