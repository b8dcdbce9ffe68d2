#!/usr/bin/env bash
# Builds the release of HEAD twice and compares every byte. Then installs it in each way into a temporary folder,
# and runs the quick start and a queue worker from there, on real servers.
#
# The second build compiles everything again. With WARM=1 it uses Go's cache.
set -euo pipefail
# shellcheck source=deploy/programs.sh
. "$(dirname "${BASH_SOURCE[0]}")/programs.sh"
cd "$here/.."
say() { printf 'release: %s\n' "$*" >&2; }
install_services
install_tools
if missing rpm; then install rpm; fi
# shellcheck source=deploy/go.sh
. deploy/go.sh

work=$(mktemp -d "${TMPDIR:-/tmp}/fencerider-release-check.XXXXXX")
trap 'deploy/services.sh stop "$work/services" || true; rm -rf "$work"' EXIT
trap 'exit 130' INT
trap 'exit 143' TERM
unset RELEASE
commit=$(git rev-parse HEAD) arch=$(go env GOHOSTARCH) module=$(go list -m)

deploy/release.sh "$work/one" "$commit"
# The second build has another directory, cache, time, zone and umask, and a caller with build settings.
(
  umask 077
  [ -n "${WARM:-}" ] || export GOCACHE=$work/cache
  TZ=Pacific/Kiritimati GOFLAGS=-tags=gateoff GOAMD64=v3 deploy/release.sh "$work/two" "$commit"
)
diff -r "$work/one" "$work/two" || die "two builds of one commit differ"
(cd "$work/two" && sha256sum --quiet -c SHA256SUMS)
for f in "$work"/two/*.cdx.json; do
  grep -q 'pkg:golang/github.com/valkey-io/valkey-go@' "$f" || die "$f does not name the libraries"
done
say "two builds are the same, byte for byte"

deploy/services.sh start "$work/services"
# shellcheck disable=SC1091
. "$work/services/env"

# try WAY BINARY FILES: runs the manual with an installed binary, in the folder of the installed files.
try() {
  local tests=TestInstalledRelease
  # PouchDB Server has no users.
  [ "$FENCERIDER_TEST_COUCHDB_KIND" = pouchdb ] || tests+='|TestPageOfProductionRunsAsPrinted'
  say "$1: $("$2" --version)"
  FENCERIDER_TEST_BINARY=$2 FENCERIDER_TEST_FILES=$3 go test -vet=off -count=1 -v -run "^($tests)\$" ./e2e/manual | tee "$work/test.log"
  grep -q '^--- PASS' "$work/test.log" || die "no test has run"
}

# try_package FORMAT: checks what the package has put below the folder of that name.
try_package() {
  local usr=$work/$1/usr
  grep -qx 'ExecStart=/usr/bin/fencerider run' "$usr/lib/systemd/system/fencerider@.service" || die "the unit of the $1 does not start its binary"
  ls "$usr"/share/{man/man1/fencerider-exec.1.gz,bash-completion/completions/fencerider,zsh/*/_fencerider,fish/*/fencerider.fish} >/dev/null
  [ -x "$usr/share/fencerider/deploy/rabbitmq/setup.sh" ] || die "the scripts of the $1 cannot be run"
  cmp "$usr/share/doc/fencerider/THIRD-PARTY-NOTICES" "$work/archive/THIRD-PARTY-NOTICES" || die "the $1 lacks the notices of its modules"
  try "$1" "$usr/bin/fencerider" "$usr/share/fencerider"
}

mkdir -p "$work"/{archive,rpm,deb/var/lib/dpkg}
tar -xzf "$work"/two/*-linux-"$arch".tar.gz --strip-components=1 -C "$work/archive"
[[ $("$work/archive/fencerider" version --json) == *"$commit"* ]] || die "the binary does not name its commit"
if ldd "$work/archive/fencerider" >/dev/null 2>&1; then die "the binary is not static"; fi
# The binaries for macOS cannot run here.
for mac in amd64 arm64; do
  mkdir "$work/darwin-$mac"
  tar -xzf "$work"/two/*-darwin-"$mac".tar.gz --strip-components=1 -C "$work/darwin-$mac"
  about=$(go version -m "$work/darwin-$mac/fencerider")
  for setting in GOOS=darwin "GOARCH=$mac" "vcs.revision=$commit"; do
    [[ $about == *"$setting"* ]] || die "the binary for darwin-$mac was not built with $setting"
  done
done
for linked in Go $(go version -m "$work"/{archive,darwin-*}/fencerider | awk '$1 == "dep" { print $2 "@" $3 }' | sort -u); do
  grep -qF "======== $linked/" "$work/archive/THIRD-PARTY-NOTICES" || die "the notices lack the licence of $linked"
done
try archive "$work/archive/fencerider" "$work/archive"

dpkg=(dpkg --root="$work/deb" --log=/dev/null --force-not-root --path-include='*')
"${dpkg[@]}" --install "$work"/two/*-"$arch".deb
try_package deb
"${dpkg[@]}" --purge fencerider

rpm --dbpath "$work/rpmdb" --install --badreloc --relocate "/=$work/rpm" "$work"/two/*-"$arch".rpm
try_package rpm
rpm --dbpath "$work/rpmdb" --erase fencerider
left=$(find "$work"/{deb,rpm} -mindepth 1 -name '*fencerider*')
[ -z "$left" ] || die "removing the packages leaves $left"

# Git takes a bare clone for the module's address. The module goes into a cache of its own, since it may not be published.
git clone --quiet --bare --no-tags . "$work/origin.git"
git -C "$work/origin.git" update-ref HEAD "$commit"
go=(env -C "$work" GIT_CONFIG_COUNT=1 GIT_CONFIG_KEY_0="url.file://$work/origin.git.insteadOf" GIT_CONFIG_VALUE_0="https://$module" GIT_ALLOW_PROTOCOL=file
  GOPRIVATE="$module" GONOPROXY="$module" GOPROXY="file://$(go env GOMODCACHE)/cache/download,$(go env GOPROXY)"
  GOMODCACHE="$work/modules" GOBIN="$work/bin" GOFLAGS='-modcacherw -trimpath' go)
"${go[@]}" install "$module/cmd/fencerider@latest"
try "go install" "$work/bin/fencerider" "$("${go[@]}" list -m -f '{{.Dir}}' "$module@latest")"

# The libraries for workers run a job from the wheel, from the tarball, and after `go get`.
mkdir "$work/worker"
cp e2e/testdata/libraries/main.go go.mod go.sum "$work/worker"
"${go[@]}" -C worker mod edit -module worker
"${go[@]}" -C worker get "$module/leaseclient/job@latest"
"${go[@]}" -C worker build -o "$work/two/worker" .
FENCERIDER_TEST_LIBRARIES=$work/two go test -vet=off -count=1 -v -run '^TestLibraries$/./^revocation$' ./e2e/clients | tee "$work/test.log"
grep -q -- '--- PASS: .*/revocation' "$work/test.log" || die "no library has run"
say "passed"
