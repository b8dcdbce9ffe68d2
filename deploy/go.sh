# Scripts that build source this file, from the top of the project. It makes sure that `go` is at
# least the version that go.mod asks for. An older Go downloads that version through the module proxy.
# shellcheck shell=bash

if ! command -v go >/dev/null 2>&1 && [ -x /usr/local/go/bin/go ]; then
  PATH=$PATH:/usr/local/go/bin
fi
if ! command -v go >/dev/null 2>&1; then
  echo "Go is not installed and could not be installed; see docs/install.md" >&2
  exit 1
fi
go_wanted=$(awk '$1 == "go" { print $2 }' go.mod)
go_found=$(cd / && GOTOOLCHAIN=local go env GOVERSION | sed 's/^go//')
if [ "$(printf '%s\n%s\n' "$go_wanted" "$go_found" | sort -V | head -n 1)" != "$go_wanted" ]; then
  echo "using Go $go_wanted in place of $go_found" >&2
  export GOTOOLCHAIN=go$go_wanted
fi

# fast_build is a part of GOFLAGS for tests and checks. Code compiles and links much faster without debug data, and the
# project's own code also without inlining.
# shellcheck disable=SC2034 # the scripts use it
fast_build="-gcflags=all=-dwarf=false '-gcflags=github.com/starintel/fencerider/...=-l -dwarf=false' -ldflags=-w"
