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
      image: rust:1.100-bookworm
      # The tests create network namespaces and mounts, and use io_uring, which Docker's seccomp profile blocks.
      # --init reaps detached servers.
      options: --privileged --init
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false

      - uses: ./.github/actions/tools

      # Caches the registry and the compiled dependencies, keyed on the toolchain, the manifests and Cargo.lock.
      # Crates inside the repository are removed before saving, so they are always rebuilt.
      - uses: Swatinem/rust-cache@v2
        with:
          cache-bin: false
          cache-workspace-crates: false
          # Only main saves, because other branches cannot read a pull request's cache.
          save-if: ${{ github.ref == 'refs/heads/main' }}

      - run: .ci/run
