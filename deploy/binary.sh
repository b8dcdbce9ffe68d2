# shellcheck shell=bash
# The scripts that call the binary source this file. It sets $fencerider to the first binary that has the command setup:
# that of PATH, an archive, a package or `make build`. Without one, Go builds it from the source beside these scripts.

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd) built=''
for fencerider in "$(command -v fencerider || true)" "$root/fencerider" "${root%/share/fencerider}/bin/fencerider" ''; do
  if [[ $("$fencerider" setup --help 2>/dev/null </dev/null) == *'setup DIRECTORY'* ]]; then break; fi
done
if [ -z "$fencerider" ]; then
  built=$(mktemp -d) fencerider=$built/fencerider
  trap 'rm -rf "$built"' EXIT
  echo "setup: no installed fencerider has this command, so Go builds it" >&2
  (cd "$root" && PATH=$PATH:/usr/local/go/bin CGO_ENABLED=0 go build -buildvcs=false -o "$fencerider" ./cmd/fencerider) >&2 </dev/null ||
    { echo "setup: Go is missing, or cannot build it; install fencerider first: docs/install.md" >&2; exit 1; }
fi
