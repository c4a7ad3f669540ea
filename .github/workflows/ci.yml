name: CI

on:
  push:
  pull_request:
  schedule:
    - cron: "17 3 * * 0"

permissions:
  contents: read

jobs:
  make:
    strategy:
      fail-fast: false
      matrix:
        # Each push runs the areas of `make test-full`, `make test-all PARTS=upgrade`, and `make test` as a newcomer does.
        area: >-
          ${{ fromJSON(github.event_name == 'schedule' && '["all"]' ||
          '["quick", "upgrade", "lints", "crates", "vm", "clients", "engine", "failures", "histories", "host", "ingress",
          "mixed_swarm", "networks", "security", "stored_data", "swarm"]') }}
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    # The runner's own system has docker-ce, which conflicts with the engine that the tests compare with.
    container: &container
      image: rust:1-bookworm
      # The tests create namespaces and cgroups, and overlayfs does not stack on the container's root.
      options: --privileged --init --cgroupns=host --tmpfs /run:exec,dev,suid --volume /tmp --volume /lib/modules:/lib/modules:ro
    env:
      CARGO_INCREMENTAL: "0"
      REQUIRE_ADVISORIES: "1"
    steps:
      - &checkout
        uses: actions/checkout@v7
        with:
          # The upgrade tests build the last release.
          fetch-depth: 0
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - uses: actions/setup-node@v7
        with:
          node-version: 26
      - &rust
        name: Set up git and Rust
        run: |
          git config --global --add safe.directory '*'
          rustup toolchain install
          rustup target add aarch64-unknown-linux-gnu
      - name: Take buildkitd from the image that Pontoon pins
        if: matrix.area == 'clients'
        env:
          STORAGE_DRIVER: vfs
        run: |
          scripts/setup dist
          digest=$(grep -om1 'sha256:[0-9a-f]\{64\}' crates/engine/builder/src/buildkit/process.rs)
          container=$(buildah from "docker://moby/buildkit@$digest")
          install "$(buildah mount "$container")/usr/bin/buildkitd" /usr/local/bin/
      - name: Test
        env:
          PART: ${{ matrix.area }}
        run: |
          case $PART in
          quick) make test ;;
          upgrade) make test-all PARTS=upgrade ;;
          all) make test-all ;;
          *) make test-full "AREA=$PART" ;;
          esac
      - if: failure()
        uses: actions/upload-artifact@v7
        with:
          name: logs-${{ matrix.area }}
          path: |
            target/test-logs
            target/test-all

  release:
    if: startsWith(github.ref, 'refs/tags/v')
    needs: make
    runs-on: ubuntu-24.04
    container: *container
    steps:
      - *checkout
      - *rust
      - name: Build the release that the tag names
        run: |
          make dist
          test -e "target/dist/pontoon-${GITHUB_REF_NAME#v}-linux-amd64.tar.gz"
      - uses: actions/upload-artifact@v7
        with:
          name: dist
          path: target/dist

  # A job of its own, so that no build script runs with these rights.
  publish:
    needs: release
    runs-on: ubuntu-24.04
    permissions:
      attestations: write
      contents: write
      id-token: write
    steps:
      - uses: actions/download-artifact@v8
        with:
          name: dist
      - uses: actions/attest-build-provenance@v4
        with:
          subject-checksums: SHA256SUMS
      - name: Publish the files
        env:
          GH_TOKEN: ${{ github.token }}
        run: gh release create "$GITHUB_REF_NAME" --repo "$GITHUB_REPOSITORY" --verify-tag --notes "See CHANGELOG.md." ./*
