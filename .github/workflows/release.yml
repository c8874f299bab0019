# Makes the files of a version tag, runs each part of the full test tier, and attaches the files to a draft release.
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
      # The image decides which glibc the programs need. The tests of the files need root for a chroot.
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
      - run: cargo xtask dist --play --tag "$GITHUB_REF_NAME"
      - uses: actions/upload-artifact@b7c566a772e6b6bfb58ed0dc250532a479d7789f # v6.0.0
        with:
          name: dist
          path: quipu/target/dist
          if-no-files-found: error

  # Each part is a job of its own, so a part that failed can be repeated alone on the same commit.
  test:
    strategy:
      fail-fast: false
      matrix:
        part: [checks, tests, api, long-tests, bft, busy, spark, benchmarks, installation, upgrades, hosts, soak]
    runs-on: ubuntu-24.04
    timeout-minutes: 300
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
      - run: cargo xtask test --full --parts ${{ matrix.part }}

  # A job of its own, so that no build script, test or third party's action runs with permission to write, or
  # near the signing key.
  draft:
    needs: [build, test]
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@37930b1c2abaa49bbe596cd826c3c89aef350131 # v7.0.0
        with:
          name: dist
          path: dist
      - name: Sign the checksums, if the repository has a key
        env:
          KEY: ${{ secrets.RELEASE_SIGNING_KEY }}
        run: |
          if [ -z "$KEY" ]; then
            echo "::warning::SHA256SUMS is not signed, because the secret RELEASE_SIGNING_KEY is not set"
            exit 0
          fi
          key_file=$(mktemp)
          trap 'rm "$key_file"' EXIT
          printf '%s\n' "$KEY" > "$key_file"
          ssh-keygen -Y sign -f "$key_file" -n quipu-release dist/SHA256SUMS
      - run: gh release create "$GITHUB_REF_NAME" dist/* --repo "$GITHUB_REPOSITORY" --draft --verify-tag --title "$GITHUB_REF_NAME" --notes ""
        env:
          GH_TOKEN: ${{ github.token }}
