# A version tag publishes under the repository's owner: the files of `make release`, the image and the chart.
# The jobs that run the project's tests and scripts may only read. Each job that publishes has one permission.
name: release

on:
  push:
    tags: ["v[0-9]+.[0-9]+.[0-9]+", "v[0-9]+.[0-9]+.[0-9]+-*"]

permissions: {}

jobs:
  ci:
    permissions:
      contents: read
    uses: ./.github/workflows/ci.yml

  night:
    permissions:
      contents: read
    uses: ./.github/workflows/night.yml

  build:
    permissions:
      contents: read
    uses: ./.github/workflows/run.yml
    with:
      command: make release RELEASE="$GITHUB_REF_NAME"
      keep: dist

  registry:
    needs: [ci, night, build]
    # On Ubuntu 26.04, qemu-user-static is a virtual package, which apt does not install.
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    permissions:
      packages: write
    steps:
      - uses: actions/download-artifact@v7
        with:
          name: dist
          path: dist
      # The Dockerfile in an archive has the release's version and commit.
      - name: Unpack the source of the image
        run: |
          mkdir source
          tar -xzf "dist/fencerider-$GITHUB_REF_NAME-linux-amd64.tar.gz" -C source --strip-components 1
      - name: Prepare a builder that emulates arm64
        run: |
          sudo apt-get update
          sudo apt-get install -y qemu-user-static
          docker buildx create --use
      - name: Log in
        env:
          TOKEN: ${{ github.token }}
        run: |
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$TOKEN"
          helm registry login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$TOKEN"
      # A registry takes only names in lower case.
      - name: Publish the image
        run: >
          docker buildx build --push --platform linux/amd64,linux/arm64
          --label "org.opencontainers.image.source=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY"
          --tag "ghcr.io/${GITHUB_REPOSITORY_OWNER,,}/fencerider:$GITHUB_REF_NAME" source
      - name: Publish the chart
        run: helm push "dist/fencerider-$GITHUB_REF_NAME-chart.tgz" "oci://ghcr.io/${GITHUB_REPOSITORY_OWNER,,}/charts"

  # The release appears last, so that its image exists.
  files:
    needs: registry
    runs-on: ubuntu-latest
    timeout-minutes: 15
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v7
        with:
          name: dist
          path: dist
      - name: Publish the files
        env:
          GH_TOKEN: ${{ github.token }}
          PRERELEASE: ${{ contains(github.ref_name, '-') }}
        run: >
          gh release create "$GITHUB_REF_NAME" dist/* --repo "$GITHUB_REPOSITORY" --verify-tag --prerelease="$PRERELEASE"
          --notes "See [the changelog]($GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME/CHANGELOG.md)."
