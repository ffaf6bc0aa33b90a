# All jobs of `cargo x ci` except `long`: for a pull request, for main, and before a release.
name: test

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

jobs:
  linux:
    uses: ./.github/workflows/checks.yml
    with:
      names: '["lint", "test", "simulate", "system", "msrv"]'

  laptops:
    # These systems are not supported, so they do not hold a release back.
    if: github.ref_type != 'tag'
    strategy:
      fail-fast: false
      matrix:
        system: [macos-15, windows-2025]
    runs-on: ${{ matrix.system }}
    timeout-minutes: 40
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - run: cargo test --workspace
