# Runs one command on Debian, where the project's scripts install the servers and tools.
name: run

on:
  workflow_call:
    inputs:
      command:
        type: string
        required: true
      keep:
        description: A folder that later jobs get as an artifact of the same name.
        type: string
        default: ""

permissions:
  contents: read

jobs:
  run:
    runs-on: ubuntu-latest
    timeout-minutes: 300
    container:
      image: golang:1.27-bookworm
      # Tests kill processes whose children must be reaped, and set the clock of a running sidecar.
      # Those of the compose file create network and mount namespaces, which Docker's capabilities, seccomp and AppArmor forbid.
      options: --init --privileged --shm-size 2g
    steps:
      - uses: actions/checkout@v7
        with:
          # The tests build releases from the history.
          fetch-depth: 0
          persist-credentials: false
      - name: Give the checkout to the container's user, as git demands
        run: chown -R "$(id -u)" .
      - name: Install micromamba, for a real CouchDB
        uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - uses: actions/setup-node@v6
        with:
          node-version: 26
      - name: ${{ inputs.command }}
        run: bash -c "$COMMAND"
        env:
          COMMAND: ${{ inputs.command }}
      - name: Keep the result
        if: inputs.keep != ''
        uses: actions/upload-artifact@v7
        with:
          name: ${{ inputs.keep }}
          path: ${{ inputs.keep }}
          if-no-files-found: error
      - name: Keep the output of the tests
        if: failure()
        uses: actions/upload-artifact@v7
        with:
          name: output-${{ job.check_run_id }}
          path: |
            .cache/tests.json
            nemesis-report.*
            **/testdata/fuzz
          include-hidden-files: true
          if-no-files-found: ignore
