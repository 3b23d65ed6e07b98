name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    container: debian:12
    steps:
      - run: >-
          apt-get update && apt-get install --yes --no-install-recommends
          ca-certificates git make python3-venv build-essential crossbuild-essential-arm64
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
          micromamba-binary-path: /usr/local/bin/micromamba
      - run: chown -R root . && make dist
      # A build has the tag's version only if the sources name that version too.
      - name: Require the tag's version for both processors
        run: ls "dist/weft-standalone_${GITHUB_REF_NAME#v}_amd64.deb" "dist/weft-standalone_${GITHUB_REF_NAME#v}_arm64.deb"
      - uses: actions/upload-artifact@v4
        with:
          name: dist
          path: dist

  # Only this job may write, and it runs none of the project's code.
  publish:
    needs: build
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    env:
      GH_REPO: ${{ github.repository }}
      GH_TOKEN: ${{ github.token }}
    steps:
      - uses: actions/download-artifact@v5
        with:
          name: dist
          path: dist
      - run: gh release create "$GITHUB_REF_NAME" --verify-tag --notes "CHANGELOG.md lists the changes." dist/*
