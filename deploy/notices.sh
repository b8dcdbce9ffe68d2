#!/usr/bin/env bash
# Prints the licences and notices of everything that is linked into the binary: Go's library and the modules.
# go-licenses finds the licences. A module without one is an error.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
export LC_ALL=C
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

# The tool tells Go's library from modules by this variable.
GOROOT=$(go env GOROOT)
export GOROOT
go build -modfile=.tools/notices.mod -o "$work/" tool
printf %s '{{range .}}{{or .LicensePath "missing"}}{{"\n"}}{{end}}' >"$work/template"
for platform in {linux,darwin}-{amd64,arm64}; do
  CGO_ENABLED=0 GOOS=${platform%-*} GOARCH=${platform#*-} "$work/go-licenses" report ./cmd/fencerider --ignore "$(go list -m)" --template "$work/template" \
    >>"$work/licences" 2>"$work/log" || { cat "$work/log" >&2; exit 1; }
done

# show FOLDER NAME: prints the licences of a folder, and the notices that must go with them.
show() {
  local file
  [ -d "$1" ] || { echo "notices: a module has no licence; go-licenses report names it" >&2; exit 1; }
  find "$1" -maxdepth 1 -type f -regextype posix-extended -iregex '.*/((un)?licen[cs]e|copying|notice|patents)[^/]*' ! -name '*.go' | sort |
    while IFS= read -r file; do
      printf '\n\n======== %s/%s ========\n\n' "$2" "${file##*/}"
      cat "$file"
    done
}

echo "Fencerider's binary contains the software below. These are its licences and notices."
show "$GOROOT" Go
modules=$(go env GOMODCACHE)
sed '/^$/d; s#/[^/]*$##' "$work/licences" | sort -u | while IFS= read -r folder; do
  # Go's cache writes a capital as "!" and its small letter.
  name=$(printf %s "${folder#"$modules"/}" | sed 's/!\(.\)/\u\1/g')
  show "$folder" "$name"
done
