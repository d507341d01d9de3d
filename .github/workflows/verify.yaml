name: Verify

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:
    inputs:
      arguments:
        description: Arguments of cargo verify
        type: string

permissions:
  contents: read

concurrency:
  group: verify-${{ github.ref }}-${{ inputs.arguments }}
  cancel-in-progress: true

jobs:
  verify:
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    container:
      # perf/budgets.json has instruction counts for this compiler and glibc.
      image: rust:1.95.0-bookworm
      # The tests use io_uring, and create namespaces, cgroups and loop devices.
      options: --privileged --cgroupns host --volume /dev:/dev --init --ulimit memlock=-1
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/setup-node@v5
        with:
          node-version: 20
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - name: Trust the checkout
        run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      # It installs everything else. GitHub sets CI=true, so an unexpected skip fails.
      - name: Run cargo verify
        env:
          ARGUMENTS: ${{ inputs.arguments }}
        run: |
          # shellcheck disable=SC2086
          .ci/run $ARGUMENTS
