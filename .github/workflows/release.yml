# Publishes a release when the tag vVERSION is pushed. It has been checked with actionlint, but has never been run.
name: release

on:
  push:
    tags: ["v*"]

defaults:
  run:
    shell: bash

jobs:
  build:
    runs-on: ubuntu-24.04
    # `cargo xtask dist` installs Debian packages as root, and puts this system's glibc into the image.
    container: rust:1.95-bookworm
    permissions:
      contents: read
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: Check that the tag names the workspace's version
        run: grep -Fx "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - uses: actions/setup-node@v4
        with:
          node-version: 22
      - uses: mamba-org/setup-micromamba@v2
      - name: Build
        run: |
          export D7Y_COMMIT="${GITHUB_SHA::7}"
          apt-get update
          apt-get install -y protobuf-compiler
          rustup target add aarch64-unknown-linux-gnu
          sed -i "s|repository: localhost/d7y|repository: ghcr.io/${GITHUB_REPOSITORY,,}|" deploy/helm/values.yaml
          cargo xtask dist --arch amd64,arm64
      - uses: actions/upload-artifact@v4
        with:
          name: dist
          path: target/dist

  publish:
    needs: build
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
          for arch in amd64 arm64; do
            skopeo copy "oci-archive:d7y-$version-$arch.oci.tar" "docker://$image:$version-$arch"
          done
          docker buildx imagetools create --tag "$image:$version" "$image:$version"-{amd64,arm64}
          helm push "d7y-$version.tgz" "oci://$image/charts"
      - name: Publish the packages
        run: gh release create "$GITHUB_REF_NAME" --repo "$GITHUB_REPOSITORY" --verify-tag --generate-notes ./*
