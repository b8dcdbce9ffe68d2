#!/usr/bin/env bash
# Runs `fencerider setup` with the same arguments.
set -euo pipefail

# shellcheck source=deploy/binary.sh
. "$(dirname "$(realpath "${BASH_SOURCE[0]}")")/binary.sh"
run_fencerider setup "$@"
