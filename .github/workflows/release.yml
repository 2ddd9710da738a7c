name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

env:
  JAVA_HOME: "" # The runner's names an older JDK than the one that .ci/install-programs puts on PATH.

jobs:
  ci:
    uses: ./.github/workflows/ci.yml

  build:
    needs: ci
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@fbc6f3992d24b796d5a048ff273f7fcc4a7b6c09 # v5
        with:
          fetch-depth: 0 # Tests read earlier releases from the history.
          persist-credentials: false
      - name: Install micromamba with the runner's conda
        run: |
          "$CONDA/bin/conda" create --quiet --yes --prefix "$RUNNER_TEMP/mamba" --override-channels --channel conda-forge micromamba=2.9.0
          sudo ln -s "$RUNNER_TEMP/mamba/bin/micromamba" /usr/local/bin/micromamba
      - run: bash .ci/install-programs
      - run: bash .ci/release "$GITHUB_REF_NAME"
      - uses: actions/upload-artifact@b7c566a772e6b6bfb58ed0dc250532a479d7789f # v6
        with:
          name: release
          if-no-files-found: error
          path: |
            dist
            build/notes.md

  # This job runs none of the project's code, because its token may write. A maintainer publishes the draft.
  draft:
    needs: build
    permissions:
      contents: write
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    env:
      GH_REPO: ${{ github.repository }}
      GH_TOKEN: ${{ github.token }}
    steps:
      - uses: actions/download-artifact@37930b1c2abaa49bbe596cd826c3c89aef350131 # v7
        with:
          name: release
      - run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag --title "Aquifer ${GITHUB_REF_NAME#v}" --notes-file build/notes.md dist/*
