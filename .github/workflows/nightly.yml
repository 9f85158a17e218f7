# Runs the long suites. Each suite has one job, so that its parts share a build.
name: nightly

on:
  schedule:
    - cron: "17 1 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  suite:
    strategy:
      fail-fast: false
      matrix:
        suite: [audit, cgroup, chaos, cloud, demo, dist, fuzz, histories, hubs, inside, conformance, kubernetes, matrix, origins, tests, upgrade, workloads]
    uses: ./.github/workflows/debian.yml
    with:
      command: cargo xtask nightly ${{ matrix.suite }}
