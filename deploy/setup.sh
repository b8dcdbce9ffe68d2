#!/usr/bin/env bash
# Runs `fencerider setup` with the same arguments.
set -euo pipefail

# shellcheck source=deploy/binary.sh
. "$(dirname "$(realpath "${BASH_SOURCE[0]}")")/binary.sh"
# The binary replaces the script, so that signals reach it. A built one must be removed afterwards.
[ -n "$built" ] || exec "$fencerider" setup "$@"
"$fencerider" setup "$@"
