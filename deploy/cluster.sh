#!/usr/bin/env bash
# Runs the tests on clusters: three nodes each of CouchDB, RabbitMQ and Valkey with Sentinel, from
# conda-forge, on 127.0.0.1. The tests start and stop the nodes themselves.
#
#   cluster.sh [SEED...]    the handover tests, and the nemesis once for each seed (1)
#
# RUN selects tests, for example RUN=handover/rabbitmq or RUN=nemesis.
set -euo pipefail

# shellcheck source=deploy/programs.sh
. "$(dirname "${BASH_SOURCE[0]}")/programs.sh"
cd "$here/.."

export FENCERIDER_TEST_SERVICES=latest FENCERIDER_TEST_COUCHDB=conda-forge FENCERIDER_TEST_SEEDS=${*:-1}
install_services
# shellcheck source=deploy/go.sh
. deploy/go.sh
go test -tags cluster -count=1 -v -timeout 0 -run "^TestCluster\$/${RUN:-}" ./e2e/nemesis
