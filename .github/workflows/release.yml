# Makes the files of a version tag, runs the full test tier, and attaches the files to a draft release.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

env:
  CARGO_INCREMENTAL: 0

jobs:
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    container:
      # The image decides which glibc the programs need. The tests need root for mounts and network namespaces.
      image: rust:1.95-bookworm
      options: --init --privileged --shm-size=2g
    defaults:
      run:
        working-directory: quipu
    steps:
      - uses: actions/checkout@v5
        with:
          path: quipu # Git refuses the workspace itself, which belongs to another user than the container's.
          fetch-depth: 0 # The compatibility tests use earlier commits.
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - uses: taiki-e/install-action@v2
        with:
          tool: cargo-nextest
      - run: cargo xtask dist --play --tag "$GITHUB_REF_NAME"
      - run: cargo xtask test --full
      - uses: actions/upload-artifact@v6
        with:
          name: dist
          path: quipu/target/dist
          if-no-files-found: error

  # A job of its own, so that no build script, test or third party's action runs with permission to write.
  draft:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v7
        with:
          name: dist
          path: dist
      - run: gh release create "$GITHUB_REF_NAME" dist/* --repo "$GITHUB_REPOSITORY" --draft --verify-tag --title "$GITHUB_REF_NAME" --notes ""
        env:
          GH_TOKEN: ${{ github.token }}
