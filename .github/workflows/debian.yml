# Runs a command of this repository as root on Debian 12, which the tests need. Other workflows call it.
name: debian

on:
  workflow_call:
    inputs:
      command:
        description: A shell command to run in the repository's root
        type: string
        required: true

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  run:
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    steps:
      - uses: actions/checkout@v4
        with:
          # The upgrade tests take the last release from the history.
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/setup-go@v5
        with:
          go-version-file: tests/support/rig/go/containerd/go.mod
          cache: false
      - uses: actions/setup-node@v4
        with:
          node-version: 26
      - uses: mamba-org/setup-micromamba@d7c9bd84e824b79d2af72a2d4196c7f4300d3476 # v3.0.0
        with:
          micromamba-version: 2.0.5-0
          init-shell: none
      # A job with `container:` could not do this on the host, so the last step starts the container itself.
      - name: Free disk space and load the kernel's modules
        run: |
          sudo rm -rf /usr/local/lib/android /usr/local/.ghcup /usr/share/dotnet /usr/share/swift
          if ! sudo modprobe erofs; then
            sudo apt-get update
            sudo apt-get install -y "linux-modules-extra-$(uname -r)"
          fi
          sudo modprobe -a erofs overlay br_netfilter
      # The tests create cgroups and loop devices, and put overlay mounts below /tmp and /var/tmp, which must therefore be volumes.
      - name: Run
        env:
          COMMAND: ${{ inputs.command }}
        run: |
          tools=$(dirname "$(command -v go)"):$(dirname "$(command -v node)")
          docker run --rm --init --privileged --cgroupns host \
            --volume /dev:/dev --volume /lib/modules:/lib/modules:ro --volume /tmp --volume /var/tmp \
            --volume "$RUNNER_TOOL_CACHE:$RUNNER_TOOL_CACHE:ro" --volume "$(command -v micromamba):/usr/local/bin/micromamba:ro" \
            --volume "$PWD:/d7y" --workdir /d7y --env CI --env COMMAND --env "TOOL_PATH=$tools" \
            rust:1.100-bookworm bash -ec '
              export PATH=$TOOL_PATH:$PATH
              git config --system --add safe.directory /d7y
              rustup component add clippy rustfmt
              rustup target add aarch64-unknown-linux-gnu
              apt-get update
              bash -c "$COMMAND"'
