# CONTRIBUTING.md says how to release, and which settings the repository needs.
# The jobs that make the files use no cache, and only GitHub's own actions.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

env:
  IMAGE: ${{ vars.IMAGE }}
  MAINTAINER: ${{ vars.MAINTAINER }}

jobs:
  tag:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: |
          : "${IMAGE:?the repository lacks this variable}"
          .ci/release notes "$GITHUB_REF_NAME"

  ci:
    needs: tag
    uses: ./.github/workflows/ci.yml

  archive:
    needs: tag
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 45
    strategy:
      matrix:
        include:
          - { arch: x86_64, runner: ubuntu-24.04 }
          - { arch: aarch64, runner: ubuntu-24.04-arm }
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Update Rust and glibc, which become parts of the program
        run: |
          rustup update stable --no-self-update
          sudo apt-get update
          sudo apt-get install --yes libc6-dev
      - run: .ci/release archive ${{ matrix.arch }}
      - run: .ci/release deb ${{ matrix.arch }}
      - uses: actions/upload-artifact@v4
        with:
          name: dist-${{ matrix.arch }}
          path: target/dist
          if-no-files-found: error

  publish:
    needs: [ci, archive]
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    permissions:
      contents: write
      packages: write
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v5
        with:
          pattern: dist-*
          path: target/dist
          merge-multiple: true
      - run: .ci/release chart
      - run: .ci/release monitoring
      - run: .ci/release image
      - run: .ci/release checksums
      - name: Draft the release
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          # The links of the notes are relative to the manual.
          manual=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME/src/guide
          .ci/release notes "$GITHUB_REF_NAME" >notes.md
          sed -Ei "s|\]\(([a-z-]+\.md)|]($manual/\1|g" notes.md
          printf '\n%s\n' "The image is \`$IMAGE:${GITHUB_REF_NAME#v}\`." >>notes.md
          gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes-file notes.md target/dist/*
      - name: Upload the image
        env:
          LOGIN: ${{ vars.REGISTRY_USER || github.actor }}
          PASSWORD: ${{ !vars.REGISTRY_USER && github.token || secrets.REGISTRY_PASSWORD }}
        run: |
          docker login --username "$LOGIN" --password-stdin "${IMAGE%%/*}" <<<"$PASSWORD"
          .ci/release push "$IMAGE"
