name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  release-suite:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    # The tests need Debian's packages, and root for namespaces and mounts.
    container:
      image: rust:1-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: ./.github/actions/setup
      - run: .ci/nightly release-suite

  nightly:
    name: ${{ matrix.part }}
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    strategy:
      fail-fast: false
      matrix:
        part: [kubernetes, compose, package, dashboard, upgrade, redis, valkey, applications, libraries, seeds, models, change-feed, macos, asan, miri, fuzz]
        include:
          - { part: redis, suite: redis/redis, tag: 7.2.6, variable: REDIS_SOURCE }
          - { part: valkey, suite: valkey-io/valkey, tag: 9.1.0, variable: VALKEY_SOURCE }
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
          # The upgrade starts from an earlier commit.
          fetch-depth: 0
      - uses: ./.github/actions/setup

      - name: Get the Tcl tests
        if: matrix.suite
        run: |
          git clone --depth 1 --branch ${{ matrix.tag }} \
            "$GITHUB_SERVER_URL/${{ matrix.suite }}" "$RUNNER_TEMP/suite"
          echo "${{ matrix.variable }}=$RUNNER_TEMP/suite" >>"$GITHUB_ENV"

      # The tags must match the versions in redis-tests/libraries/*/requirements.txt.
      - name: Get the tests of the client libraries
        if: matrix.part == 'libraries'
        run: |
          get() {
            git clone --depth 1 --branch "$3" "$GITHUB_SERVER_URL/redis/$2" "$RUNNER_TEMP/$2"
            echo "$1=$RUNNER_TEMP/$2" >>"$GITHUB_ENV"
          }
          get REDISVL_SOURCE redis-vl-python v0.26.0
          get REDIS_OM_SOURCE redis-om-python v1.1.0

      # Only the newest glibc has its source in the package lists.
      - if: matrix.part == 'package'
        run: sudo apt-get update && sudo apt-get install --yes libc6-dev

      - if: matrix.part == 'miri'
        run: |
          rustup toolchain install nightly --profile minimal --component miri,rust-src
          rustup default nightly
          cargo miri setup

      - if: matrix.part == 'kubernetes'
        uses: helm/kind-action@v1
        with:
          config: .github/kind.yaml
      - if: matrix.part == 'kubernetes'
        run: echo "KUBECONFIG=$HOME/.kube/config" >>"$GITHUB_ENV"

      - run: .ci/nightly ${{ matrix.part }}

      - name: Keep the logs and the findings
        if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.part }}
          path: |
            /tmp/redis-*-logs
            /tmp/upgrade.*
            /tmp/change-feed-*/*.log
            ~/.cache/redis-rust/fuzz
          if-no-files-found: ignore

  # An advisory can appear while the code stays the same.
  advisories:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: ./.github/actions/setup
      - run: .ci/check deny
