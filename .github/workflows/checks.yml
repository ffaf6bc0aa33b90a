# Runs jobs or steps of `cargo x ci` for the other workflows, each on its own machine.
name: checks

on:
  workflow_call:
    inputs:
      names:
        description: A JSON list of names from scripts/src/ci/table.rs
        type: string
        required: true

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  check:
    name: ${{ matrix.name }}
    strategy:
      fail-fast: false
      matrix:
        name: ${{ fromJSON(inputs.names) }}
    runs-on: ubuntu-24.04
    container:
      # The steps use Debian's packages, and the gate needs the compiler of
      # cluster-tests/bench/record.txt.
      image: rust:1.100.1-bookworm
      # Tests create network namespaces and containers.
      options: --privileged --init --cgroupns=host --shm-size=1g --volume=/var/lib/docker
      env:
        # The runner's own engine sees neither the files nor the ports of this container.
        DOCKER_HOST: unix:///run/tests-docker.sock
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
          # The latest release comes from the history.
          fetch-depth: 0
      - uses: mamba-org/setup-micromamba@v3
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - name: Install the tools
        run: |
          git config --system --add safe.directory '*'
          rustup component add clippy rustfmt
          source .ci/tools.sh
          install_tools
          dockerd --host "$DOCKER_HOST" >"$RUNNER_TEMP/dockerd.log" 2>&1 &
          timeout 60 sh -c 'until docker version; do sleep 1; done'
      - name: cargo x ci ${{ matrix.name }}
        env:
          NAME: ${{ matrix.name }}
        run: |
          source .ci/tools.sh
          cargo x ci "$NAME"
