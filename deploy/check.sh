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

wrong=()
# check WHAT COMMAND...: runs the command, and adds WHAT to the failures if it fails.
check() {
  echo "== $1" >&2
  "${@:2}" || wrong+=("$1")
}

formatted() {
  local files
  files=$(git ls-files '*.go' | xargs gofmt -l)
  [ -z "$files" ] || { printf 'run gofmt -w on\n%s\n' "$files" >&2; return 1; }
}

settings() {
  diff <(grep '^| .FENCERIDER_' docs/settings.md | sort) <(go run ./cmd/fencerider config --table | grep '^| .FENCERIDER_' | sort) >&2 ||
    { echo "docs/settings.md must have each row of fencerider config --table, under its subject" >&2; return 1; }
}

python_lints() { git ls-files '*.py' | xargs /usr/bin/python3 -m pyflakes; }

# python_types checks each folder by itself, since two folders have a module named worker. pika and
# Celery declare no types.
python_types() {
  local folder failed=0
  for folder in $(git ls-files 'deploy/*.py' 'leaseclient/*.py' 'e2e/testdata/libraries/*.py' | xargs -n1 dirname | sort -u); do
    MYPYPATH=leaseclient/python /usr/bin/python3 -m mypy --strict --ignore-missing-imports --allow-untyped-decorators --no-error-summary --cache-dir "$cache/mypy" "$folder"/*.py || failed=1
  done
  return $failed
}

check "formatting" formatted
check "go.mod is tidy" go mod tidy -diff
check "table of settings" settings
check "shell scripts" shellcheck -x deploy/*.sh deploy/*/*.sh .ci/run
check "Python" python_lints
check "types of Python" python_types
check "JavaScript and its types" .tools/node_modules/.bin/tsc -p .tools
check "go vet" go vet ./...
check "go vet without the gate" go vet -tags failpoint,gateoff ./...
check "the build for macOS" env CGO_ENABLED=0 GOOS=darwin GOARCH=arm64 go build -o /dev/null ./cmd/fencerider
check "golangci-lint" "${golangci_lint[@]}" run ./...

if [ ${#wrong[@]} -gt 0 ]; then
  printf 'check: FAILED:' >&2
  printf ' %s;' "${wrong[@]}" >&2
  echo " see above" >&2
  exit 1
fi
echo "check: passed" >&2
