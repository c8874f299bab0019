# Runs the quick test tier. `cargo xtask` installs the tools that are not named here.
name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    container:
      # The tests use Debian's packages, and need root for mounts and network namespaces.
      image: rust:1.95-bookworm
      options: --init --privileged --shm-size=2g
    defaults:
      run:
        working-directory: quipu
    steps:
      - uses: actions/checkout@fbc6f3992d24b796d5a048ff273f7fcc4a7b6c09 # v5.1.0
        with:
          path: quipu # Git refuses the workspace itself, which belongs to another user than the container's.
          fetch-depth: 0 # The compatibility tests use earlier commits.
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@add3a49764cedee8ee24e82dfde87f5bc2914462 # v2.0.7
        with:
          init-shell: none
      - uses: taiki-e/install-action@ba47c86ac325773530516bb756137ac718732518 # v2.86.5
        with:
          tool: cargo-nextest
      - uses: actions/cache@27d5ce7f107fe9357f9df03efb73ab90386fccae # v5.0.5
        with:
          path: |
            /usr/local/cargo/registry
            ~/.cache/quipu
          key: test-${{ hashFiles('quipu/Cargo.*', 'quipu/.cargo/*', 'quipu/.github/**', 'quipu/tools/xtask/src/setup/*') }}
      - run: .ci/run
