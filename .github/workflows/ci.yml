# Runs .ci/run, which installs the test tools and runs all checks and tests.
name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  verify:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    # deploy/bootstrap installs Debian's packages, and some tests need root to create network and mount namespaces.
    container:
      image: rust:1-bookworm
      options: --privileged --init
    env:
      FLOTILLA_CACHE: /var/cache/flotilla
      # Only the dependencies are cached, so incremental compilation would gain nothing.
      CARGO_INCREMENTAL: 0
    steps:
      - uses: actions/checkout@v5
        with:
          # A test reads the sample configs of earlier releases.
          fetch-depth: 0
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - uses: actions/setup-go@v6
        with:
          go-version-file: tests/clients/go/go.mod
      - name: Install Python, Node.js and Java
        run: |
          micromamba create --yes --prefix /opt/languages --override-channels --channel conda-forge \
            python=3.15 nodejs=26 openjdk=25
          echo /opt/languages/bin >> "$GITHUB_PATH"
      - name: Install Maven
        run: |
          curl --fail --silent --show-error \
            https://repo.maven.apache.org/maven2/org/apache/maven/apache-maven/3.10.3/apache-maven-3.10.3-bin.tar.gz |
            tar -xz -C /opt
          echo /opt/apache-maven-3.10.3/bin >> "$GITHUB_PATH"
      - name: Prepare the container
        run: |
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
          rustup toolchain install
      # The downloaded and compiled crates, RocksDB, the test tools and the clients.
      - uses: actions/cache@v4
        with:
          path: |
            /usr/local/cargo/registry
            /var/cache/flotilla
          key: >-
            dependencies-${{ hashFiles('rust-toolchain.toml', 'Cargo.*', 'deploy/bootstrap', 'deploy/rocksdb*',
            'tests/clients/**') }}
          restore-keys: dependencies-
      - run: .ci/run
      - name: Keep Flotilla's own crates out of the cache
        run: |
          export CARGO_TARGET_DIR=$FLOTILLA_CACHE/ci/target
          cargo clean --workspace
          cargo clean --workspace --profile sim
