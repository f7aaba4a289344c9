# Builds a draft release for a tag such as v1.2.3. See CONTRIBUTING.md.
name: Release

on:
  push:
    tags: ["v[0-9]*"]

permissions:
  contents: read

defaults:
  run:
    shell: bash

env:
  RELEASE_URL: ${{ github.server_url }}/${{ github.repository }}/releases/download/${{ github.ref_name }}

jobs:
  advisories:
    uses: ./.github/workflows/advisories.yml

  tests:
    uses: ./.github/workflows/full.yml

  programs:
    strategy:
      matrix:
        include:
          - { platform: linux-x86_64, runner: ubuntu-24.04 }
          - { platform: linux-aarch64, runner: ubuntu-24.04-arm }
          - { platform: macos-x86_64, runner: macos-15 }
          - { platform: macos-aarch64, runner: macos-15 }
          - { platform: windows-x86_64, runner: windows-2025 }
    runs-on: ${{ matrix.runner }}
    steps:
      # The client embeds scripts that run on Linux.
      - run: git config --global core.autocrlf false
      - uses: actions/checkout@v5
      - name: Check that Cargo.toml and the changelog have the tag's version
        run: |
          grep -xF "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
          grep -F "## ${GITHUB_REF_NAME#v} " CHANGELOG.md
      - run: rustup toolchain install
      - run: deploy/release.sh --programs --only ${{ matrix.platform }} --url "$RELEASE_URL"
      - uses: actions/upload-artifact@v4
        with:
          name: program-${{ matrix.platform }}
          path: target/publish/shoal-*
          if-no-files-found: error

  publish:
    needs: [advisories, tests, programs]
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v4
        with:
          pattern: program-*
          path: target/programs
          merge-multiple: true
      - name: Install the packaging tools
        run: |
          rustup toolchain install
          sudo sed -i 's/^Types: deb$/Types: deb deb-src/' /etc/apt/sources.list.d/ubuntu.sources
          sudo apt-get update
          sudo apt-get install --yes rpm qemu-user-static
      - run: deploy/release.sh --prebuilt target/programs --url "$RELEASE_URL"
      - name: Add the source of glibc, as its licence requires
        working-directory: target/publish
        run: |
          apt-get source --download-only glibc
          sha256sum glibc_* >>SHA256SUMS
      - name: Create the draft
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          {
            printf 'Install on a server, or only the client:\n\n'
            echo "    curl -fsSL $RELEASE_URL/install.sh | sudo sh"
            echo "    curl -fsSL $RELEASE_URL/install.sh | sh -s -- --client"
            awk -v version="${GITHUB_REF_NAME#v}" '/^## / { found = $2 == version } found' CHANGELOG.md
          } >target/notes.md
          gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes-file target/notes.md target/publish/*
