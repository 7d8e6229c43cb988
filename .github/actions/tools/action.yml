name: Tools
description: Adds to the Rust image what scripts/install.sh does not install itself.

runs:
  using: composite
  steps:
    # The workspace belongs to the runner's user, and the checkout action's exception ends with its step.
    # The build reads the commit from the work tree. A test clones it, for which git checks the .git directory.
    - name: Let root use the repository
      shell: sh
      run: |
        git config --system --add safe.directory "$GITHUB_WORKSPACE"
        git config --system --add safe.directory "$GITHUB_WORKSPACE/.git"

    # The image has rustup's minimal profile.
    - shell: sh
      run: rustup component add clippy rustfmt

    # Runs each unit test in its own process.
    - uses: taiki-e/install-action@v2
      with:
        tool: cargo-nextest

    # Debian 12 has only Node.js 18.
    - uses: actions/setup-node@v6
      with:
        node-version: 26

    # scripts/install.sh gets Helm, Redis 8.8, cargo-deny and actionlint from conda-forge.
    - uses: mamba-org/setup-micromamba@v2
      with:
        init-shell: none
