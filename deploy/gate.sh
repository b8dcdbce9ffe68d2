# test.sh sources this file. It has `make test-gate`: the tests of known rules that `make test` leaves out.
# shellcheck shell=bash disable=SC2154 # test.sh sets the variables

# concurrent has the packages for the race detector.
mapfile -t concurrent < <(planned_packages again race)

# compile_ahead compiles the stage with the race detector while the other stages wait for their leases.
compile_ahead() {
  GOFLAGS="$GOFLAGS -race" GOGC=400 GOMEMLIMIT=1GiB nice -n 19 go list -export -test -deps "${concurrent[@]}" >/dev/null
}

# gate is `make test-gate`. It adds to the results of `make test`.
gate() {
  local ahead

  # No test with a lease must wait behind a compiler.
  stage "the sidecar with and without the fence"
  GOGC=400 GOMEMLIMIT=1GiB planned_tests 1 1 '' gate builds
  in_background compile_ahead
  ahead=$!

  stage "models and long tables"
  GOGC=400 planned_tests 3 2 '' gate 'tables|models|slow'

  stage "the simulation, and the model of the protocol"
  GOGC=400 planned_tests 2 2 '' gate simulation

  stage "further scenarios, and the controls without the fence"
  format=testname planned_tests 1 8 "$indexes" gate scenarios

  stage 'the records of all releases, and "Try it"'
  planned_tests 2 4 '' gate records

  stage "the library in a Celery worker"
  planned_tests 1 6 '' gate celery

  stage "the race detector"
  # At its low priority, the compiler would hardly advance on a busy machine.
  kill -- "-$ahead" 2>/dev/null || true
  GOFLAGS="$GOFLAGS -race" GOGC=400 GOMEMLIMIT=1GiB go list -export -test -deps "${concurrent[@]}" >/dev/null
  GOFLAGS="$GOFLAGS -race" planned_tests 4 4 "$(single_tests gate 'tables|models|slow' | paste -sd'|')" again race

  stage "the test of each mutant has passed, and so has each subtest that the plan names"
  read_results "$indexes_of_ci"
  left=".ci/night: the other scenarios, clients, frameworks and pages, the race detector in real sidecars,"
  left+=" the searches under random faults, fuzzing, and the programs of the latest release"
  verdict "the tests of known rules"
}
