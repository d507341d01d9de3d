# Builds the packages for a tag. They stay with the run, and go to no registry or release.
name: Packages

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  packages:
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    container: rust:1.95-bookworm
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - name: Install Python and cargo-deb
        run: |
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
          apt-get update
          apt-get install --yes --no-install-recommends python3-venv
          cargo install --locked cargo-deb
      - name: Compare the tag with the version
        run: test "$GITHUB_REF_NAME" = "v$(deploy/version.py --check)"
      - name: Build the wheel and the Debian packages
        run: |
          deploy/packages.py
          ls target/packages/*-manylinux_2_28_*.whl
      - uses: actions/upload-artifact@v5
        with:
          name: packages
          path: target/packages
          retention-days: 7
