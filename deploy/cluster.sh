#!/usr/bin/env bash
# Runs the tests on clusters: three nodes each of CouchDB, RabbitMQ and Valkey with Sentinel, from
# conda-forge, on 127.0.0.1. The tests start and stop the nodes themselves. The test of the Helm chart
# and of inject starts an API server of the oldest Kubernetes that they support.
#
#   cluster.sh [SEED...]    the handover tests, queue workers, and the nemesis once for each seed (1)
#
# RUN selects tests, for example RUN=handover/rabbitmq, RUN=jobs, RUN=nemesis or RUN=kubernetes.
set -euo pipefail

# shellcheck source=deploy/programs.sh
. "$(dirname "${BASH_SOURCE[0]}")/programs.sh"
cd "$here/.."

export FENCERIDER_TEST_SERVICES=latest FENCERIDER_TEST_COUCHDB=conda-forge FENCERIDER_TEST_SEEDS=${*:-1}
install_services
# shellcheck source=deploy/go.sh
. deploy/go.sh

run() { go test -tags cluster -count=1 -v -timeout 0 -run "^TestCluster\$/${RUN:-}" "$1"; }

kubernetes() (
  conda_install kubernetes kubernetes-server=1.29.4 kubernetes-client=1.29.4 'kubernetes-helm>=3.14' etcd || die "Kubernetes comes from conda-forge"
  install_demo
  state=$(mktemp -d "${TMPDIR:-/tmp}/fencerider-cluster.XXXXXX")
  trap 'deploy/services.sh stop "$state" || true; rm -rf "$state"' EXIT
  deploy/services.sh start "$state"
  # shellcheck disable=SC1091
  . "$state/env"
  PATH=$cache/kubernetes/bin:$PATH run ./e2e/kubernetes
)

[[ ${RUN:-kubernetes} != kubernetes* ]] || kubernetes
[[ ${RUN:-} == kubernetes* ]] || run ./e2e/nemesis
