# Every test, once a day and before a release. The seed is the id of the run, so each night tries other cases.
name: night

on:
  schedule:
    - cron: "43 1 * * *"
  workflow_dispatch:
  workflow_call:

permissions:
  contents: read

jobs:
  night:
    uses: ./.github/workflows/run.yml
    with:
      command: SEED=${{ github.run_id }} .ci/night
