#!/usr/bin/env bash
# Builds the release of a commit for amd64 and arm64: an archive and an SBOM (CycloneDX) for Linux and for macOS,
# a .deb and an .rpm, the Helm chart, the libraries for Python and Node, and checksums.
# Everybody who builds the same version gets the same bytes.
#
#   release.sh [DIR [COMMIT]]   builds COMMIT (HEAD) into DIR (dist)
#
# RELEASE=v1.2.3 builds that release of the table in docs/compatibility.md, or gives COMMIT this new number.
set -euo pipefail
root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
cd "$root"

# shellcheck source=deploy/go.sh
. deploy/go.sh

die() { echo "release: $*" >&2; exit 1; }
command -v python3 >/dev/null || die "python3 is needed for the wheel"

# The release must not depend on the caller's settings, such as build tags, another processor or
# another Go than that of go.mod.
unset GOEXPERIMENT GOFIPS140 GOOS GOARCH GZIP TAR_OPTIONS
export GOFLAGS='-mod=readonly -trimpath' CGO_ENABLED=0 GOAMD64=v1 GOARM64=v8.0 GOTOOLCHAIN=go$go_wanted TZ=UTC LC_ALL=C
umask 022

work=$(mktemp -d "${TMPDIR:-/tmp}/fencerider-release.XXXXXX")
trap 'rm -rf "$work"' EXIT
trap 'exit 130' INT
trap 'exit 143' TERM

# releases prints the number and the commit of each release.
releases() { awk '$1 == "|" && $2 ~ /^v[0-9.]+$/ { print $2, $4 }' docs/compatibility.md; }

to=$(realpath -m "${1:-dist}") number=${RELEASE:-}
[[ $number =~ ^(v[01]\.[0-9]+\.[0-9]+(-[0-9A-Za-z.]+)?)?$ ]] || die "RELEASE is '$number'; want a number such as v1.2.3, below v2"
wanted=$(releases | awk -v number="$number" '$1 == number { print $2 }')
wanted=${wanted:-${2:-HEAD}}
commit=$(git rev-parse --verify --quiet "$wanted^{commit}") || die "there is no commit $wanted here"
number=${number:-$(git describe --tags --exact-match --match 'v[0-9]*' "$commit" 2>/dev/null || true)}

# In a fresh clone, files that are not committed have no effect. Go names a binary by the tag of its commit, or by
# the last tag, time and commit. The clone gets its tags from the table.
git clone --quiet --no-tags --no-hardlinks --no-checkout "$root" "$work/src"
git -C "$work/src" checkout --quiet --detach "$commit"
{ releases; [ -z "$number" ] || echo "$number $commit"; } | while read -r tag at; do
  git -C "$work/src" update-ref "refs/tags/$tag" "$at" || die "release $tag is not in the history: git fetch --unshallow"
done
cd "$work/src"
if ! cmp -s deploy/release.sh "$root/deploy/release.sh"; then
  echo "release: using the script of commit $commit"
  deploy/release.sh "$to"
  exit
fi
SOURCE_DATE_EPOCH=$(git -c log.showSignature=false show -s --format=%ct)
export SOURCE_DATE_EPOCH

# archive DIR NAME: prints the folder NAME of DIR as a compressed archive.
archive() {
  tar --sort=name --mtime="@$SOURCE_DATE_EPOCH" --owner=0 --group=0 --numeric-owner --format=ustar -C "$1" -cf - "$2" | gzip -n -9
}

# packages ARCH NAME: makes the .deb and the .rpm from the folder of the archive for Linux.
packages() (
  cd "$work/linux-$1"
  mv "$2" share
  mv share/{fencerider,man,completions} .
  sed -i 's#/usr/local/bin/fencerider#/usr/bin/fencerider#' share/deploy/systemd/*.service
  find . -exec touch -h -d "@$SOURCE_DATE_EPOCH" {} +
  for format in deb rpm; do
    ARCH=$1 VERSION=$version "$work/tools/nfpm" package -f "$work/src/deploy/nfpm.yaml" -t "$work/out/$2.$format" >/dev/null
  done
)

go build -modfile=.tools/release.mod -o "$work/tools/" tool
platforms=({linux,darwin}-{amd64,arm64})
for platform in "${platforms[@]}"; do
  GOOS=${platform%-*} GOARCH=${platform#*-} go build -buildvcs=true -ldflags='-s -w' -o "$work/$platform/fencerider" ./cmd/fencerider
done
native=$work/linux-$(go env GOHOSTARCH)/fencerider
version=$(go version -m "$native" | awk '$1 == "mod" { print $3 }')
case $version in '' | '(devel)' | *+dirty) die "the binary has no version: '$version'" ;; esac
[ "${number:-$version}" = "$version" ] || die "Go names this commit $version, not $number"

mkdir "$work/out"
deploy/release-files.sh "$work/files" "$native" "$version"
deploy/notices.sh >"$work/files/THIRD-PARTY-NOTICES"
archive "$work/files/deploy/helm" fencerider >"$work/out/fencerider-$version-chart.tgz"
python3 "$work/files/leaseclient/python/build_backend.py" "$work/out"
cp -r "$work/files/leaseclient/node" "$work/package"
archive "$work" package >"$work/out/fencerider-$version-node.tgz"
for platform in "${platforms[@]}"; do
  name=fencerider-$version-$platform
  "$work/tools/cyclonedx-gomod" bin -json -std -noserial -notimestamp -version "$version" -output "$work/out/$name.cdx.json" "$work/$platform/fencerider" 2>"$work/sbom.log" ||
    die "the SBOM was not made: $(tail -n 1 "$work/sbom.log")"
  cp -r "$work/files" "$work/$platform/$name"
  mv "$work/$platform/fencerider" "$work/$platform/$name/"
  archive "$work/$platform" "$name" >"$work/out/$name.tar.gz"
  [[ $platform != linux-* ]] || packages "${platform#*-}" "$name"
  echo "release: $name"
done

# The files move only when all are complete.
(cd "$work/out" && sha256sum fencerider-* >SHA256SUMS)
mkdir -p "$to"
rm -f "$to"/fencerider-v*.{tar.gz,tgz,deb,rpm,cdx.json} "$to"/fencerider-*.whl
mv "$work"/out/* "$to/"
echo "release: in $to"
