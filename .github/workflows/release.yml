# Publishes a tag such as v0.2.0: the files of `cargo x dist`, the image, the wheel and the crates.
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
  build:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v5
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
      - name: Install what the jar for Tomcat is compiled against
        run: |
          sudo apt-get update
          sudo apt-get install -y --no-install-recommends default-jdk-headless tomcat10-common
      - run: cargo x dist --out target/artifacts
      - name: Install each file, and use a session
        run: >
          cargo x compose test --scenario install --artifacts target/artifacts
          --system alpine:3 --system debian:10
      - uses: actions/upload-artifact@v4
        with:
          name: artifacts
          path: target/artifacts
          if-no-files-found: error

  files:
    needs: build
    runs-on: ubuntu-24.04
    environment: release
    permissions:
      contents: write
    env:
      GH_TOKEN: ${{ github.token }}
      GH_REPO: ${{ github.repository }}
    steps:
      - uses: actions/download-artifact@v5
        with:
          name: artifacts
      - run: |
          notes="See the [changelog]($GITHUB_SERVER_URL/$GH_REPO/blob/$GITHUB_REF_NAME/CHANGELOG.md)."
          gh release view "$GITHUB_REF_NAME" ||
            gh release create "$GITHUB_REF_NAME" --verify-tag --draft --notes "$notes"
          gh release upload "$GITHUB_REF_NAME" --clobber ./*
          gh release edit "$GITHUB_REF_NAME" --draft=false

  image:
    needs: build
    runs-on: ubuntu-24.04
    environment: release
    steps:
      - uses: actions/download-artifact@v5
        with:
          name: artifacts
      - env:
          IMAGE: ${{ vars.IMAGE }}
          IMAGE_USER: ${{ vars.IMAGE_USER }}
          IMAGE_TOKEN: ${{ secrets.IMAGE_TOKEN }}
        run: |
          version=${GITHUB_REF_NAME#v}
          docker load --input ./*.image.tar.gz
          docker tag "replica-node:$version" "${IMAGE:?set it to REGISTRY/OWNER/NAME}:$version"
          docker login "${IMAGE%%/*}" --username "$IMAGE_USER" --password-stdin <<<"$IMAGE_TOKEN"
          docker push "$IMAGE:$version"

  wheel:
    needs: build
    runs-on: ubuntu-24.04
    environment: release
    permissions:
      id-token: write
    steps:
      - uses: actions/download-artifact@v5
        with:
          name: artifacts
      - run: mkdir dist && mv ./*.whl dist
      - uses: pypa/gh-action-pypi-publish@release/v1
        with:
          skip-existing: true

  crates:
    needs: build
    runs-on: ubuntu-24.04
    environment: release
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      # The job `build` has verified the packages. Without that, no build script sees the token.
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
