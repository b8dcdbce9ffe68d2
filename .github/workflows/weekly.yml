# The checks that take too long for every change, or whose result changes without a commit.
name: weekly

on:
  schedule:
    - cron: "17 3 * * 1"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  make:
    strategy:
      fail-fast: false
      matrix:
        target: [test-released, mutate, vuln]
    uses: ./.github/workflows/run.yml
    with:
      command: make ${{ matrix.target }}
