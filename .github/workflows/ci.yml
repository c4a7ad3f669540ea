name: CI

on:
  push:
    branches: [main]
    tags: ["v*"]
  pull_request:
  schedule:
    - cron: "17 3 * * 0"

permissions:
  contents: read

jobs:
  make:
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    # The runner's own system has docker-ce, which conflicts with the engine that the tests compare with.
    container:
      image: rust:1-bookworm
      # The tests create namespaces and cgroups, and overlayfs does not stack on the container's root.
      options: --privileged --init --cgroupns=host --tmpfs /run:exec,dev,suid --volume /tmp --volume /lib/modules:/lib/modules:ro
    env:
      CARGO_INCREMENTAL: "0"
    steps:
      - uses: actions/checkout@v4
        with:
          # The upgrade tests build earlier releases.
          fetch-depth: 0
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - name: Set up git and Rust
        run: |
          git config --global --add safe.directory '*'
          rustup toolchain install
          rustup target add aarch64-unknown-linux-gnu
      - if: github.event_name != 'schedule'
        run: make test
      - if: github.event_name == 'schedule'
        run: make test-all
      - name: Build the release that the tag names
        if: github.ref_type == 'tag'
        run: |
          make dist
          test -e "target/dist/pontoon-${GITHUB_REF_NAME#v}-linux-amd64.tar.gz"
      - if: github.ref_type == 'tag'
        uses: actions/upload-artifact@v4
        with:
          name: dist
          path: target/dist
      - if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: logs
          path: |
            target/test-logs
            target/test-all
