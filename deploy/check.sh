#!/usr/bin/env bash
# Checks formatting, linters and generated files. All checks run, also after a failure, and the last
# line names the failed ones.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

# shellcheck source=deploy/programs.sh
. deploy/programs.sh
install_go
install_linters
# shellcheck source=deploy/go.sh
. deploy/go.sh

# With fewer garbage collections, compilers and linters take less CPU time.
export GOGC=400 GOMEMLIMIT=3GiB
# With the flags of `make test`, most packages are compiled already.
GOFLAGS="$(go env GOFLAGS) $fast_build"
# shellcheck disable=SC2090 # Go reads the quotes
export GOFLAGS

wrong=()
# check WHAT COMMAND...: runs the command, and adds WHAT to the failures if it fails.
check() {
  printf '== %d:%02d %s\n' $((SECONDS / 60)) $((SECONDS % 60)) "$1" >&2
  "${@:2}" || wrong+=("$1")
}

formatted() {
  local files
  files=$(git ls-files '*.go' | xargs gofmt -l)
  [ -z "$files" ] || { printf 'run gofmt -w on\n%s\n' "$files" >&2; return 1; }
}

settings() {
  diff <(grep '^| .FENCERIDER_' docs/settings.md | sort) <(go run -tags failpoint ./cmd/fencerider config --table | grep '^| .FENCERIDER_' | sort) >&2 ||
    { echo "docs/settings.md must have each row of fencerider config --table, under its subject" >&2; return 1; }
}

python_lints() { git ls-files '*.py' | xargs /usr/bin/python3 -m pyflakes; }

# python_types checks each folder by itself, since two folders have a module named worker. pika, requests and
# Celery declare no types.
python_types() {
  local folder failed=0
  for folder in $(git ls-files 'deploy/*.py' 'leaseclient/*.py' 'e2e/testdata/libraries/*.py' | xargs -n1 dirname | sort -u); do
    MYPYPATH=leaseclient/python /usr/bin/python3 -m mypy --strict --disable-error-code import --allow-untyped-decorators --no-error-summary --cache-dir "$cache/mypy" "$folder"/*.py || failed=1
  done
  return $failed
}

# vet_other_tags checks the packages that have other files under these tags.
vet_other_tags() {
  git grep -lE '^//go:build .*(gateoff|failpoint)' '*.go' | xargs dirname | sort -u | sed 's#^#./#' | xargs go vet -tags gateoff
}

check "formatting" formatted
check "go.mod is tidy" go mod tidy -diff
check "table of settings" settings
check "shell scripts" shellcheck -x deploy/*.sh deploy/*/*.sh .ci/*
check "Python" python_lints
check "types of Python" python_types
check "JavaScript and its types" .tools/node_modules/.bin/tsc -p .tools
check "go vet" go vet -tags failpoint ./...
check "go vet without the fence and the fail points" vet_other_tags
check "the build for macOS" env CGO_ENABLED=0 GOOS=darwin GOARCH=arm64 go build '-gcflags=all=-N -l -dwarf=false' -o /dev/null ./cmd/fencerider
check "golangci-lint" "${golangci_lint[@]}" run ./...

if [ ${#wrong[@]} -gt 0 ]; then
  printf 'check: FAILED:' >&2
  printf ' %s;' "${wrong[@]}" >&2
  echo " see above" >&2
  exit 1
fi
echo "check: passed" >&2
