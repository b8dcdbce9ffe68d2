# test.sh sources this file. It has `make test-gate`: the tests of known rules that `make test` leaves out.
# shellcheck shell=bash disable=SC2154 # test.sh sets the variables

# further_scenarios names the files of e2e that the gate runs besides those of `make test`.
further_scenarios=(
  e2e/{borrow_unconfirmed,cancel,exceptions,fleetview,giveup,journal,managed,memory,queuechange,silence,slowrequest,stall,tenants,unleased_writes}_test.go
  e2e/origin{crash,observe,writes}_test.go
  e2e/{commands,contract,logtext,words}_test.go
)

# records names the tests that compare the present binary with the records of all releases. They build no release.
records=(e2e/release/{corrected,data,flaky,interface,limit,meaning,numbers,openapi}_test.go)

# pages names the tests of the manual's form, and of "Try it".
pages=(e2e/manual/{length,links,orders,queue_workers}_test.go)

# celery_tests selects the library's own tests, and those in which a real Celery worker loses a lease, its connection or its sidecar.
# Of the ways in which a task ends, it takes a loss and its two races with SIGTERM, on the oldest and the newest Celery.
# Of the generated scenes, it takes the gaps of earlier releases.
celery_tests='^TestLibraries$/^Celery$/^(revocation|broken_connection|restart_of_the_sidecar)$'
celery_tests+='|^(TestCeleryReportsTheLostTasksThatDoNotRun|TestLibraryForPythonWithoutServers)$'
celery_tests+='|^TestWaysATaskEnds$/^(Debian|celery-latest)$/^(revocation|broken_connection,_.*)$'
celery_tests+='|^TestWaysATaskEnds$/^Debian$/^gaps$|^TestScenesHaveEveryPairOfValues$'
celery_tests+="|^($(tests_in e2e/clients/libraries_survivors_test.go))\$"

# concurrent names the packages in which goroutines meet, the slow ones first.
concurrent=(
  ./couch ./rabbit ./leaseclient/valkeystore ./fence/{jobs/...,leases} ./proxy ./fence ./couch/{client,docwrite}
  ./fence/{acquire,budget,state} ./rabbit/settle ./proxy/{audit,cancel,handover,journal,roster} ./leaseclient{,/job}
  ./cmd/fencerider/internal/{child,logqueue}
)

# compile_ahead compiles the stage with the race detector while the other stages wait for their leases.
compile_ahead() {
  GOFLAGS="$GOFLAGS $race" GOGC=400 GOMEMLIMIT=1GiB nice -n 19 go list -export -test -deps "${concurrent[@]}" >/dev/null
}

# gate is `make test-gate`. It adds to the results of `make test`.
gate() {
  local slow ahead
  slow="$tables|$models|$(needing gate | paste -sd'|')"

  # No test with a lease must wait behind a compiler.
  stage "the sidecar with and without the fence"
  GOGC=400 GOMEMLIMIT=1GiB tests 1 1 '' -run '^TestEveryBuildStarts$/^(quick|open)$' ./e2e/harness
  aside compile_ahead
  ahead=$!

  stage "models and long tables"
  # shellcheck disable=SC2046 # names have no spaces
  GOGC=400 tests 3 2 '' -run "^($slow)\$" $(folders "^func ($slow)\(" | grep -vx ./e2e | sort -r)

  stage "the simulation, and the model of the protocol"
  GOGC=400 tests 2 2 '' ./e2e/{sim,model}

  stage "further scenarios, and the controls without the fence"
  format=testname tests 1 8 "$indexes" -run "^($slow|$(tests_in "${further_scenarios[@]}"))\$" ./e2e

  stage 'the records of all releases, and "Try it"'
  tests 2 4 '' -run "^($(tests_in "${records[@]}" "${pages[@]}"))\$" ./e2e/{release,manual}

  stage "the library in a Celery worker"
  tests 1 6 '' -run "$celery_tests" ./e2e/clients

  stage "the race detector"
  # At its low priority, the compiler would hardly advance on a busy machine.
  kill -- "-$ahead" 2>/dev/null || true
  GOFLAGS="$GOFLAGS $race" GOGC=400 GOMEMLIMIT=1GiB go list -export -test -deps "${concurrent[@]}" >/dev/null
  GOFLAGS="$GOFLAGS $race" tests 4 4 "$slow" "${concurrent[@]}"

  stage "the test of each planted bug has passed"
  read_results ./e2e/mutate
  left=".ci/night: the other scenarios, clients, frameworks and pages, the race detector in real sidecars,"
  left+=" the searches under random faults, fuzzing, and the programs of earlier releases"
  verdict "the tests of known rules"
}
