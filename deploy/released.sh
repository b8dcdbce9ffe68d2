#!/usr/bin/env bash
# Runs the latest release's manual, examples and client libraries against the current sidecar. It
# needs running servers, which `make test-released` starts. See `go doc ./e2e/release`.
#
#   released.sh [RUN [SKIP]]   RUN and SKIP are patterns for go test -run and -skip
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
# shellcheck source=deploy/plan.sh
. deploy/plan.sh

# pages selects the tests that run a page's commands or an example. The other tests of e2e/manual
# check the text itself, or don't read the manual.
pages='AsPrinted|PageOf|Recipe|Units|ByHand|HostedBroker|^TestExample(In|Of)'
libraries=TestReleasedLibrariesRunWithCurrentSidecar
skip=$(awk '/^Test/ { print $1 }' e2e/release/testdata/manual/skipped.txt | as_pattern)
flags=(-vet=off -count=1 -v -parallel 5 -timeout 1h -skip "${skip:-^\$}|${2:-^\$}")

# Only the latest release has a recorded interface.
release=$(basename "$(dirname e2e/testdata/releases/*/interface)")
manual=(README.md docs deploy/examples)

copy=$(mktemp -d)
trap 'rm -rf "$copy"' EXIT
# Some tests run programs as another user, and some read the repository's history.
chmod 755 "$copy"
git clone --quiet --shared --no-checkout . "$copy"
git -C "$copy" reset --quiet
git ls-files -z --cached --others --exclude-standard -- "${manual[@]/#/:!}" |
  tar -c --null --ignore-failed-read -T - | tar -x -C "$copy"
git archive "$release" "${manual[@]}" | tar -x -C "$copy"
(cd "$copy" && e2e/release/testdata/manual/upgrade.sh)

failed=0
go test -C "$copy" "${flags[@]}" -run "${1:-$pages}" ./e2e/manual || failed=1
if [[ $libraries =~ ${1:-.} ]]; then
  go test "${flags[@]}" -run "^$libraries\$" ./e2e/clients || failed=1
fi
exit $failed
