# Runs the long suite. It is split by step, because a job may take six hours at most.
name: Nightly

on:
  schedule:
    - cron: "17 1 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  long:
    strategy:
      fail-fast: false
      matrix:
        step: [rust, simulation, end-to-end]
    uses: ./.github/workflows/verify.yaml
    with:
      arguments: --long --only ${{ matrix.step }}
