name: Long suites

# What is too slow for every change. tests/README.md describes each target.
on:
  schedule:
    - cron: "17 2 * * 6"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  suite:
    name: make ${{ matrix.target }}
    runs-on: ubuntu-24.04
    timeout-minutes: 350
    strategy:
      fail-fast: false
      matrix:
        target:
          - advisories
          - asan
          - conformance
          - coverage
          - drill
          - drill-history
          - far
          - fuzz
          - monitoring
          - scenarios
          - soak
          - test-checkers
          - test-clients
          - test-extended
          - test-large
          - test-lifecycle
          - test-modules
          - test-outage
          - test-packages
          - test-partitions
          - test-regions
          - test-s3
          - test-tier
          - test-upgrade
          - torture
    # As in ci.yml.
    container:
      image: rust:1.100-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
          # The rolling upgrade starts from an earlier commit.
          fetch-depth: 0

      - uses: ./.github/actions/tools

      # A release commit is one that adds an archive of stored data.
      - name: Build the latest release
        if: matrix.target == 'test-upgrade'
        run: |
          release=$(git log -1 --format=%H --diff-filter=A -- tests/persistence/releases)
          git worktree add --detach "$RUNNER_TEMP/release" "$release"
          make -C "$RUNNER_TEMP/release" build
          echo "OLD=$RUNNER_TEMP/release/target/release/slotward" >>"$GITHUB_ENV"

      # Each run tries other seeds. A suite may count up from its first.
      - run: make ${{ matrix.target }} SEED=${{ github.run_number }}00

      - name: Keep the inputs that crashed a fuzzer
        if: failure() && matrix.target == 'fuzz'
        uses: actions/upload-artifact@v4
        with:
          name: fuzz-artifacts
          path: fuzz/artifacts
