# Publishes a tag such as v0.2.0: the files of `cargo x dist`, the image, the wheels and the crates.
# CONTRIBUTING.md says what to set up first. Each job can be repeated after a failure.
name: release

on:
  push:
    tags: ["v[0-9]+.[0-9]+.[0-9]+"]

permissions:
  contents: read

defaults:
  run:
    # With pipefail.
    shell: bash

jobs:
  check:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - name: Compare the tag with the manifest and the changelog
        run: |
          version=${GITHUB_REF_NAME#v}
          if ! grep -qxF "version = \"$version\"" Cargo.toml; then
            echo "::error::Cargo.toml has another version than the tag $GITHUB_REF_NAME"
            exit 1
          fi
          awk -v version="$version" '/^## / { inside = $2 == version } inside' CHANGELOG.md >"$RUNNER_TEMP/notes"
          if [[ ! -s $RUNNER_TEMP/notes ]] || grep -q 'Not published yet' "$RUNNER_TEMP/notes"; then
            echo "::error::CHANGELOG.md needs a section $version, without \"Not published yet\""
            exit 1
          fi
      - run: cargo publish --workspace --locked --dry-run

  test:
    needs: check
    uses: ./.github/workflows/test.yml

  long:
    needs: check
    uses: ./.github/workflows/long.yml

  # Each processor has its own runner, so that the files are also tested on it.
  linux:
    needs: check
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - name: Install what the jars for Tomcat are compiled against
        run: |
          sudo apt-get update
          sudo apt-get install -y --no-install-recommends default-jdk-headless tomcat10-common libtomcat9-java
      - run: cargo x dist --out target/artifacts
      - name: Install each file, and use a session
        run: >
          cargo x compose test --scenario install --artifacts target/artifacts
          --system alpine:3 --system debian:10
      - name: Leave out the files that the other runners have too
        run: |
          rm target/artifacts/SHA256SUMS
          [[ $RUNNER_ARCH == X64 ]] || rm target/artifacts/*.jar target/artifacts/*.pom
      - uses: actions/upload-artifact@v7
        with:
          name: ${{ matrix.runner }}
          path: target/artifacts
          if-no-files-found: error

  # Only wheels, so that a requirements file with replica-node installs on a laptop. The jobs `files`
  # and `wheels` wait for them, and go on without a wheel that has failed.
  laptops:
    needs: check
    strategy:
      fail-fast: false
      matrix:
        include:
          - { runner: macos-15, target: aarch64-apple-darwin, program: replica-node }
          - { runner: macos-15-intel, target: x86_64-apple-darwin, program: replica-node }
          - { runner: windows-2025, target: x86_64-pc-windows-msvc, program: replica-node.exe }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    env:
      TARGET: ${{ matrix.target }}
      PROGRAM: ${{ matrix.program }}
      # As in the tags of make_wheel.py.
      MACOSX_DEPLOYMENT_TARGET: "11.0"
      # The program then needs no Visual C++ runtime.
      CARGO_TARGET_X86_64_PC_WINDOWS_MSVC_RUSTFLAGS: -C target-feature=+crt-static
      CARGO_PROFILE_DIST_STRIP: symbols
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-python@v7
        with:
          python-version: "3.13"
      - run: cargo build --locked --profile dist --package replica-node --target "$TARGET"
      - name: Pack the wheel
        run: |
          mkdir target/wheel target/artifacts
          cp "target/$TARGET/dist/$PROGRAM" LICENSE-APACHE LICENSE-MIT target/wheel
          python scripts/packaging/licenses.py "$TARGET" >target/wheel/LICENSE-THIRD-PARTY
          python scripts/packaging/make_wheel.py target/wheel "${GITHUB_REF_NAME#v}" "$TARGET" target/artifacts
      - name: Install it, and use a key of the Redis port
        env:
          REPLICA__RESP__LISTEN: 127.0.0.1:6379
        run: |
          python -m pip install redis target/artifacts/*.whl
          replica-node run &
          trap 'kill $!' EXIT
          curl --fail --retry 30 --retry-delay 1 --retry-all-errors http://127.0.0.1:7001/health
          python -c 'import redis; port = redis.Redis("127.0.0.1"); port.set("a", "1", ex=60); assert port.get("a") == b"1"'
      - uses: actions/upload-artifact@v7
        with:
          name: ${{ matrix.runner }}
          path: target/artifacts
          if-no-files-found: error

  files:
    needs: [test, long, linux, laptops]
    if: >-
      !cancelled() && needs.test.result == 'success' && needs.long.result == 'success' &&
      needs.linux.result == 'success'
    runs-on: ubuntu-24.04
    environment: release
    permissions:
      contents: write
    env:
      GH_TOKEN: ${{ github.token }}
      GH_REPO: ${{ github.repository }}
    steps:
      - uses: actions/download-artifact@v8
        with:
          merge-multiple: true
      - run: |
          sha256sum replica* >SHA256SUMS
          notes="See the [changelog]($GITHUB_SERVER_URL/$GH_REPO/blob/$GITHUB_REF_NAME/CHANGELOG.md)."
          gh release view "$GITHUB_REF_NAME" ||
            gh release create "$GITHUB_REF_NAME" --verify-tag --draft --notes "$notes"
          gh release upload "$GITHUB_REF_NAME" --clobber ./*
          gh release edit "$GITHUB_REF_NAME" --draft=false

  image:
    needs: [test, long, linux]
    runs-on: ubuntu-24.04
    environment: release
    steps:
      - uses: actions/download-artifact@v8
        with:
          merge-multiple: true
      - env:
          IMAGE: ${{ vars.IMAGE }}
          IMAGE_USER: ${{ vars.IMAGE_USER }}
          IMAGE_TOKEN: ${{ secrets.IMAGE_TOKEN }}
        run: |
          version=${GITHUB_REF_NAME#v}
          name=${IMAGE:?set it to REGISTRY/OWNER/NAME}:$version
          docker login "${IMAGE%%/*}" --username "$IMAGE_USER" --password-stdin <<<"$IMAGE_TOKEN"
          for processor in x86_64 aarch64; do
            docker load --input "replica-node-$version-linux-$processor.image.tar.gz"
            docker tag "replica-node:$version" "$name-$processor"
            docker push "$name-$processor"
          done
          docker buildx imagetools create --tag "$name" "$name-x86_64" "$name-aarch64"

  wheels:
    needs: [test, long, linux, laptops]
    if: >-
      !cancelled() && needs.test.result == 'success' && needs.long.result == 'success' &&
      needs.linux.result == 'success'
    runs-on: ubuntu-24.04
    environment: release
    permissions:
      id-token: write
    steps:
      - uses: actions/download-artifact@v8
        with:
          merge-multiple: true
      - run: mkdir dist && mv ./*.whl dist
      - uses: pypa/gh-action-pypi-publish@release/v1
        with:
          skip-existing: true

  crates:
    needs: [test, long, linux]
    runs-on: ubuntu-24.04
    environment: release
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      # The job `check` has verified the packages. Without that, no build script sees the token.
      - name: Publish the crates that an earlier attempt has not published
        env:
          CARGO_REGISTRY_TOKEN: ${{ secrets.CARGO_REGISTRY_TOKEN }}
        run: |
          crates=$(cargo metadata --no-deps --format-version 1 | jq -r '.packages[] | select(.publish != []) | .name')
          missing=()
          for crate in $crates; do
            cargo info --quiet --registry crates-io "$crate@${GITHUB_REF_NAME#v}" || missing+=(--package "$crate")
          done
          ((${#missing[@]} == 0)) || cargo publish --locked --no-verify "${missing[@]}"
