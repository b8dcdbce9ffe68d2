version: "2"
run:
  timeout: 10m
  build-tags: [cluster, failpoint, mutate, released]
linters:
  default: none
  enable:
    - bodyclose
    - errcheck
    - errorlint
    - exhaustive
    - forbidigo
    - godot
    - govet
    - ineffassign
    - misspell
    - nolintlint
    - revive
    - staticcheck
    - unparam
    - unused
    - usetesting
  settings:
    govet:
      enable-all: true
      disable: [fieldalignment, shadow]
    exhaustive:
      default-signifies-exhaustive: true
      # Methods of a protocol: most of them only pass through.
      ignore-enum-types: wire\.Method$
    errcheck:
      exclude-functions:
        - (io.Closer).Close
        - (net.Conn).Close
        - (*net/http.Response.Body).Close
        - fmt.Fprintf
        - fmt.Fprint
        - fmt.Fprintln
    nolintlint:
      require-explanation: true
      require-specific: true
    revive:
      rules:
        - name: exported
        - name: package-comments
        - name: error-strings
        - name: error-naming
        - name: indent-error-flow
        - name: receiver-naming
        - name: var-naming
    staticcheck:
      checks: [all, -ST1000, -ST1003, -ST1016, -QF1001, -QF1008, -ST1023]
    forbidigo:
      forbid:
        - pattern: ^os\.Exit$
          msg: only main ends the process
        - pattern: ^fmt\.Print
          msg: output goes to a writer
  exclusions:
    rules:
      - path: (_test\.go|main\.go)
        linters: [forbidigo, unparam, errcheck, bodyclose]
