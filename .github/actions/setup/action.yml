name: Setup
description: Installs stable Rust and micromamba. The scripts of .ci install all other tools.

runs:
  using: composite
  steps:
    - uses: mamba-org/setup-micromamba@v2
      with:
        init-shell: none
    - shell: bash
      run: |
        rustup toolchain install stable --profile minimal --component clippy,rustfmt --no-self-update
        rustup default stable
        # In a container, the checkout belongs to another user.
        git config --global --add safe.directory "$GITHUB_WORKSPACE"
