# Releases have no files for macOS, so this is separate from the workflow CI, which they depend on.
name: macOS

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: macos-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  test:
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    strategy:
      fail-fast: false
      matrix:
        runner: [macos-15, macos-15-intel]
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: rustup toolchain install stable --profile minimal --no-self-update
      # The tests include --local-cluster. They get the open-file limit of a new terminal.
      - run: ulimit -Sn 256 && cargo +stable test --locked --no-fail-fast
      - run: cargo +stable test-long --locked --no-fail-fast
