# Builds and tests the release when a maintainer pushes a tag, and uploads it.
# docs/operate/release.md lists what the repository's settings need first.
name: Release

on:
  push:
    tags: ["v[0-9]+.[0-9]+.[0-9]+"]

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  test:
    uses: ./.github/workflows/ci.yml

  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    # The image takes its C library from Debian. Its test needs namespaces.
    container:
      image: rust:1-bookworm
      options: --privileged
    steps:
      - uses: actions/checkout@v4
      - uses: mamba-org/setup-micromamba@v2
      - name: Check that the tag is the version, and that its data is kept
        run: |
          test -d "tests/data/${GITHUB_REF_NAME#v}"
          grep -qxF "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
          grep -qF "## [${GITHUB_REF_NAME#v}] - " CHANGELOG.md
      - name: Build, and test every artifact
        env:
          OCI_REGISTRY: ${{ vars.OCI_REGISTRY }}
          SKIPPED_CHECKS_FILE: /tmp/skipped-checks
        run: |
          : "${OCI_REGISTRY:?set the variable OCI_REGISTRY}"
          deploy/release
          test ! -s "$SKIPPED_CHECKS_FILE"
      - run: docs/build site --repository-url "$GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME"
      - uses: actions/upload-artifact@v4
        with:
          name: dist
          path: dist
      - uses: actions/upload-pages-artifact@v3
        with:
          path: site
          retention-days: 30

  upload:
    needs: [test, build]
    runs-on: ubuntu-24.04
    environment: release
    permissions:
      contents: write
      packages: write
      id-token: write
    env:
      # The registry and the path below which the image and the chart are stored, as HOST/OWNER.
      REGISTRY: ${{ vars.OCI_REGISTRY }}
    steps:
      - uses: actions/checkout@v4
      - uses: actions/download-artifact@v4
        with:
          name: dist
          path: ${{ runner.temp }}/dist
      - name: Check the files and the settings
        env:
          HAS_CRATES_TOKEN: ${{ secrets.CARGO_REGISTRY_TOKEN != '' }}
        run: |
          "$HAS_CRATES_TOKEN" || { echo "set the secret CARGO_REGISTRY_TOKEN" && exit 1; }
          cd "$RUNNER_TEMP/dist" && sha256sum --check SHA256SUMS
          mkdir "$GITHUB_WORKSPACE/dist" && cp ./*.whl "$GITHUB_WORKSPACE/dist/"
      - name: Upload the image and the chart
        env:
          TOKEN: ${{ secrets.OCI_TOKEN || github.token }}
          ACCOUNT: ${{ vars.OCI_USER || github.actor }}
        run: |
          version="${GITHUB_REF_NAME#v}" && image="$REGISTRY/tercet:$version"
          docker login "${REGISTRY%%/*}" --username "$ACCOUNT" --password-stdin <<<"$TOKEN"
          for architecture in x86_64 aarch64; do
            skopeo copy --preserve-digests "oci-archive:$RUNNER_TEMP/dist/tercet-$version-$architecture.oci.tar" "docker://$image-$architecture"
          done
          docker buildx imagetools create --tag "$image" "$image-x86_64" "$image-aarch64"
          helm push "$RUNNER_TEMP/dist/tercet-$version.tgz" "oci://$REGISTRY/charts"
      - name: Upload the wheels
        uses: pypa/gh-action-pypi-publish@release/v1
        with:
          skip-existing: true
      - name: Upload the npm package
        run: |
          version="${GITHUB_REF_NAME#v}"
          # Trusted publishing needs npm 11.5.1 or later.
          npm view "tercet@$version" version || npx --yes npm@11 publish "$RUNNER_TEMP/dist/tercet-$version-npm.tgz"
      - name: Upload the files
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          awk -v title="## [${GITHUB_REF_NAME#v}]" '/^## / { is_ours = index($0, title) == 1; next } is_ours' CHANGELOG.md |
            sed -E "s#\]\(([^):]+)\)#]($GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME/\1)#g" >"$RUNNER_TEMP/notes.md"
          gh release view "$GITHUB_REF_NAME" >/dev/null 2>&1 || gh release create "$GITHUB_REF_NAME" --verify-tag --notes-file "$RUNNER_TEMP/notes.md"
          gh release upload "$GITHUB_REF_NAME" --clobber "$RUNNER_TEMP"/dist/*
      # This is last, because it alone cannot be repeated. cargo uploads only what it has packaged itself.
      - name: Upload the crates
        env:
          CARGO_REGISTRY_TOKEN: ${{ secrets.CARGO_REGISTRY_TOKEN }}
          CARGO_BUILD_RUSTC_WORKSPACE_WRAPPER: ""
        run: cargo publish --locked --no-verify --package={tercet-tls,tercet-proto,tercet-client}

  site:
    needs: upload
    runs-on: ubuntu-24.04
    environment: github-pages
    permissions:
      pages: write
      id-token: write
    steps:
      - uses: actions/deploy-pages@v4
