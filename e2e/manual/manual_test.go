package manual

import (
	"strings"
	"testing"
)

// pikaWorker makes the example the "./worker" of the README.
const pikaWorker = `printf '#!/bin/sh\nexec python3 deploy/examples/queue/pika_worker.py' >worker; chmod +x worker` + "\n"

func TestQuickStartRunsAsPrinted(t *testing.T) {
	t.Parallel()
	x := newTerminal(t)
	x.send(`{"target_id":"page-1"}`)
	x.start(pikaWorker + x.shown("README.md", "Quick start")[0])
	x.stamped("page-1", `"count":1`)
}

func TestProductionRunsAsPrinted(t *testing.T) {
	t.Parallel()
	x := newTerminal(t)
	x.production()
	x.write("policy.yaml", x.read("deploy/examples/queue/policy.yaml"))
	x.send(`{"target_id":"page-1"}`)
	x.start(pikaWorker + x.shown("README.md", "In production")[1])
	x.stamped("page-1", `"count":1`)
}

func TestPageOfQueueWorkersRunsAsPrinted(t *testing.T) {
	t.Parallel()
	x := newTerminal(t)
	x.Direct("DELETE", "", "", 200) // the page creates the database
	x.start(x.addresses() + strings.Join(x.shown("docs/queue-workers.md", "Try it")[:2], ""))
	x.stamped("target-1", `"count":1`)
}

func TestPageOfOwnLeasesRunsAsPrinted(t *testing.T) {
	t.Parallel()
	x := newTerminal(t)
	x.start(x.production() + x.shown("docs/own-leases.md", "Try it")[0] + "wait")
	x.stamped("page-4", `"count":1`)
}

func TestPageOfUnchangedWorkersRunsAsPrinted(t *testing.T) {
	t.Parallel()
	x := newTerminal(t)
	blocks := x.shown("docs/unchanged-workers.md", "Leases that come with a write")
	x.write("policy.yaml", blocks[0])
	x.start(x.addresses() + blocks[1]).ends(0)
	x.stamped("page-2", `"target_id":"target-1"`)
}
