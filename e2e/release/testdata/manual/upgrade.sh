#!/usr/bin/env bash
# Prepares the latest release's manual for the current tests. deploy/released.sh runs this script in
# a copy of the repository that has the release's README, docs and examples.
#
# Only two kinds of edits belong here: an upgrade step that CHANGELOG.md marks as "Action needed",
# and moving or renaming a section so that the current tests find it.
# shellcheck disable=SC2016 # The pages' shells expand the variables.
set -euo pipefail

# Upgrade step: a new setup generates a worker password, which every sidecar URL must contain.
# operator.sh exports the URLs with that password.
sed -i -e 's#amqp://127.0.0.1:5673#$(. ~/fencerider/operator.sh; echo $AMQP_URL)#' \
  -e 's#http://127.0.0.1:5985#$(. ~/fencerider/operator.sh; echo $COUCHDB_URL)#' docs/production.md docs/celery.md
sed -i 's#amqp://127.0.0.1:5673#$(. ./operator.sh; echo $AMQP_URL)#' docs/sql-databases.md

# Upgrade step: setup reports a directory without a worker password as a failure.
sed -i '/^#* Write the settings$/,/^    EOF$/s/^    EOF$/&\n    fencerider setup . --add-worker-password/' docs/setup.md

# The sections on hosted brokers have moved from the tutorial to the setup reference.
sed -n '/^### On a hosted broker$/,/^### Rehearse /p' docs/production.md >>docs/setup.md
