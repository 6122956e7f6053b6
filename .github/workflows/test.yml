name: Test

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
    inputs:
      release:
        description: Test for a release, as tests/run --release does
        type: boolean

permissions:
  contents: read

# The containers are privileged because the tests mount FUSE file systems and create namespaces. /tmp is a volume because
# FUSE passthrough and immutable files do not work on the container's overlay file system.
jobs:
  gate:
    strategy:
      fail-fast: false
      matrix:
        debian: [12, 13]
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    container:
      image: debian:${{ matrix.debian }}
      options: --privileged --init --volume /tmp
    steps:
      # The linters compare the sources with their history. Without git, the checkout would have none.
      - run: apt-get update && apt-get install -y --no-install-recommends git ca-certificates && git config --system safe.directory '*'
      - uses: actions/checkout@v4
        with: {fetch-depth: 0}
      - uses: mamba-org/setup-micromamba@v2
        with: {micromamba-binary-path: /usr/local/bin/micromamba, init-shell: none}
      - run: tests/run

  full:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    strategy:
      fail-fast: false
      matrix:
        part: [gate, slow, faults, seeds, compat, lint, site, asan, tsan, fuzz, debian13, models, arm64, deploy, kernel]
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    container:
      image: debian:12
      options: --privileged --init --volume /tmp
    env:
      PART: ${{ matrix.part }}
      XDG_CACHE_HOME: /var/cache/tests
    steps:
      # The tests of upgrades build the previous release from the history. Without git, the checkout would have none.
      - run: apt-get update && apt-get install -y --no-install-recommends git ca-certificates && git config --system safe.directory '*'
      - uses: actions/checkout@v4
        with: {fetch-depth: 0}
      - uses: mamba-org/setup-micromamba@v2
        with: {micromamba-binary-path: /usr/local/bin/micromamba, init-shell: none}
      # Restore earlier results, so that these three parts run only if their inputs have changed.
      # The others run every night.
      - if: contains(fromJSON('["models", "arm64", "deploy"]'), matrix.part)
        uses: actions/cache@v4
        with:
          path: /var/cache/tests/sluice/test-results
          key: results-${{ matrix.part }}-${{ github.run_id }}
          restore-keys: results-${{ matrix.part }}-
      - run: tests/run --only "$PART" ${{ inputs.release && '--release' || '' }}

  fresh-seeds:
    if: github.event_name == 'schedule'
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    container:
      image: debian:12
      options: --privileged --init --volume /tmp
    steps:
      - uses: actions/checkout@v4
      - uses: mamba-org/setup-micromamba@v2
        with: {micromamba-binary-path: /usr/local/bin/micromamba, init-shell: none}
      - run: tests/run --fresh-seeds
      - if: failure()
        uses: actions/upload-artifact@v4
        with: {name: fixed_seeds, path: tests/fixed_seeds}
