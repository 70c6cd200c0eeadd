# Builds and tests the release when a maintainer pushes a tag, and signs and uploads it.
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

  fuzz:
    uses: ./.github/workflows/fuzz.yml

  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    # The image takes its C library from Debian. Dependabot does not update this digest.
    container:
      image: rust:1.94.0-bookworm@sha256:365468470075493dc4583f47387001854321c5a8583ea9604b297e67f01c5a4f
    outputs:
      # Any job could upload other files under the same name, but not under the same id.
      artifact-id: ${{ steps.dist.outputs.artifact-id }}
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - run: rustup default "$(sed -n 's/^RUST=//p' deploy/toolchain.sh)"
      - run: .github/install-micromamba
      - name: Check that the tag is the version, and that its data is kept
        run: |
          test -d "tests/data/${GITHUB_REF_NAME#v}"
          grep -qxF "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
          grep -qF "## [${GITHUB_REF_NAME#v}] - " CHANGELOG.md
      - name: Build
        env:
          OCI_REGISTRY: ${{ vars.OCI_REGISTRY }}
        run: |
          : "${OCI_REGISTRY:?set the variable OCI_REGISTRY}"
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
          deploy/release --no-tests
      - run: docs/build site --repository-url "$GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME"
      - uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        id: dist
        with:
          name: dist
          path: dist
      - uses: actions/upload-pages-artifact@fc324d3547104276b827a68afc52ff2a11cc49c9 # v5.0.0
        with:
          path: site
          retention-days: 30

  # These tests need root for their namespaces, and install many packages. So they get only a copy of the files.
  test-artifacts:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - run: rustup default "$(sed -n 's/^RUST=//p' deploy/toolchain.sh)"
      - run: .github/install-micromamba
      - run: .github/install-toolchains
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with:
          artifact-ids: ${{ needs.build.outputs.artifact-id }}
          path: dist
      - name: Install and use every artifact
        run: |
          sudo env PATH="$PATH" RUSTUP_HOME="$HOME/.rustup" SKIPPED_CHECKS_FILE="$RUNNER_TEMP/skipped-checks" \
            tests/deploy/artifacts dist/*.{tar.gz,deb,whl,oci.tar,tgz,crate}
          test ! -s "$RUNNER_TEMP/skipped-checks"

  upload:
    needs: [test, fuzz, build, test-artifacts]
    runs-on: ubuntu-24.04
    environment: release
    permissions:
      contents: write # the release and its files
      packages: write # the image and the chart
      id-token: write # the certificate for signing, and trusted publishing
      attestations: write
    env:
      # The registry and the path below which the image and the chart are stored, as HOST/OWNER.
      REGISTRY: ${{ vars.OCI_REGISTRY }}
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - run: rustup default "$(sed -n 's/^RUST=//p' deploy/toolchain.sh)"
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with:
          artifact-ids: ${{ needs.build.outputs.artifact-id }}
          path: ${{ runner.temp }}/dist
      - name: Check the files and the settings
        env:
          HAS_CRATES_TOKEN: ${{ secrets.CARGO_REGISTRY_TOKEN != '' }}
        run: |
          "$HAS_CRATES_TOKEN" || { echo "set the secret CARGO_REGISTRY_TOKEN" && exit 1; }
          cd "$RUNNER_TEMP/dist" && sha256sum --check SHA256SUMS
          mkdir "$GITHUB_WORKSPACE/dist" && cp ./*.whl "$GITHUB_WORKSPACE/dist/"
      - name: Sign the files, with their provenance
        id: provenance
        uses: actions/attest@1e69f48acb82d1966a394da916b4c1698aa569d6 # v4.2.2
        with:
          subject-path: ${{ runner.temp }}/dist/*
      - name: Upload the image and the chart
        id: registry
        env:
          TOKEN: ${{ secrets.OCI_TOKEN || github.token }}
          ACCOUNT: ${{ vars.OCI_USER || github.actor }}
        run: |
          version="${GITHUB_REF_NAME#v}" && image="$REGISTRY/tercet:$version"
          docker login "${REGISTRY%%/*}" --username "$ACCOUNT" --password-stdin <<<"$TOKEN"
          sources=()
          for architecture in x86_64 aarch64; do
            skopeo copy --preserve-digests --digestfile "$RUNNER_TEMP/digest" \
              "oci-archive:$RUNNER_TEMP/dist/tercet-$version-$architecture.oci.tar" "docker://$image-$architecture"
            sources+=("$REGISTRY/tercet@$(<"$RUNNER_TEMP/digest")")
          done
          docker buildx imagetools create --tag "$image" "${sources[@]}"
          digest="$(skopeo inspect --raw "docker://$image" | sha256sum | cut -d' ' -f1)"
          echo "digest=sha256:$digest" >>"$GITHUB_OUTPUT"
          helm push "$RUNNER_TEMP/dist/tercet-$version.tgz" "oci://$REGISTRY/charts"
      - name: Sign the image, with its provenance
        uses: actions/attest@1e69f48acb82d1966a394da916b4c1698aa569d6 # v4.2.2
        with:
          subject-name: ${{ env.REGISTRY }}/tercet
          subject-digest: ${{ steps.registry.outputs.digest }}
          push-to-registry: true
          create-storage-record: false
      - name: Upload the wheels
        uses: pypa/gh-action-pypi-publish@cef221092ed1bacb1cc03d23a2d87d1d172e277b # v1.14.0
        with:
          skip-existing: true
      - name: Upload the npm package
        run: |
          version="${GITHUB_REF_NAME#v}"
          # Trusted publishing needs npm 11.5.1 or later.
          npm view "tercet@$version" version || npx --yes npm@11.6.2 publish "$RUNNER_TEMP/dist/tercet-$version-npm.tgz"
      - name: Upload the files
        env:
          GH_TOKEN: ${{ github.token }}
          BUNDLE: ${{ steps.provenance.outputs.bundle-path }}
        run: |
          cp "$BUNDLE" "$RUNNER_TEMP/dist/provenance.sigstore.json"
          awk -v title="## [${GITHUB_REF_NAME#v}]" '/^## / { is_ours = index($0, title) == 1; next } is_ours' CHANGELOG.md |
            sed -E "s#\]\(([^):]+)\)#]($GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME/\1)#g" >"$RUNNER_TEMP/notes.md"
          gh release view "$GITHUB_REF_NAME" >/dev/null 2>&1 || gh release create "$GITHUB_REF_NAME" --verify-tag --notes-file "$RUNNER_TEMP/notes.md"
          gh release upload "$GITHUB_REF_NAME" --clobber "$RUNNER_TEMP"/dist/*
      # This is last, because it alone cannot be repeated. cargo uploads only what it has packaged itself.
      - name: Upload the crates
        env:
          CARGO_REGISTRY_TOKEN: ${{ secrets.CARGO_REGISTRY_TOKEN }}
        run: cargo publish --locked --no-verify --package={tercet-tls,tercet-proto,tercet-client}

  site:
    needs: upload
    runs-on: ubuntu-24.04
    environment: github-pages
    permissions:
      pages: write
      id-token: write
    steps:
      - uses: actions/deploy-pages@cd2ce8fcbc39b97be8ca5fce6e763baed58fa128 # v5.0.0
