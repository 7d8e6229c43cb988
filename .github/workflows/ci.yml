name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    # All steps run as root in this container, including those that save and restore the cache.
    container:
      image: rust:1.95-bookworm
      # The tests create network namespaces and mounts, and use io_uring, which Docker's seccomp profile blocks.
      # --init reaps detached servers.
      options: --privileged --init
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false

      # The workspace belongs to the runner's user, and the checkout action's exception ends with its step.
      # The build reads the commit from the work tree. A test clones it, for which git checks the .git directory.
      - name: Let root use the repository
        run: |
          git config --system --add safe.directory "$GITHUB_WORKSPACE"
          git config --system --add safe.directory "$GITHUB_WORKSPACE/.git"

      # The image has rustup's minimal profile.
      - run: rustup component add clippy rustfmt

      # Runs each unit test in its own process.
      - uses: taiki-e/install-action@v2
        with:
          tool: cargo-nextest

      # The console's linter does not run on Debian 12's Node.js 18.
      - uses: actions/setup-node@v6
        with:
          node-version: 22

      # scripts/install.sh gets Helm, Redis 8.8 and cargo-deny from conda-forge.
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none

      # Caches the registry and the compiled dependencies, keyed on the toolchain, the manifests and Cargo.lock.
      # Crates inside the repository are removed before saving, so they are always rebuilt.
      - uses: Swatinem/rust-cache@v2
        with:
          cache-bin: false
          cache-workspace-crates: false
          # Only main saves, because other branches cannot read a pull request's cache.
          save-if: ${{ github.ref == 'refs/heads/main' }}

      - run: .ci/run
