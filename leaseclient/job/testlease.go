package job

import (
	"crypto/rand"
	"strconv"
	"strings"
	"sync"
)

// testPrefix begins the id of each [TestLease], and of no lease of a sidecar.
const testPrefix = "fencerider-test-"

// testListener gets the events of every [TestLease], and has no socket.
var testListener = sync.OnceValue(newListener)

func listenerOf(lease string) *listener {
	if strings.HasPrefix(lease, testPrefix) {
		return testListener()
	}
	return processListener()
}

// TestLease is a lease for a worker's own unit test. It needs no sidecar, and only [TestLease.Lose] ends it.
type TestLease struct {
	// ID is for [LeaseContext].
	ID string
	// Headers are those of a delivery under this lease, for [Context].
	Headers map[string]any
}

// NewTestLease returns a new lease with a fencing token.
func NewTestLease(token uint64) TestLease {
	id := testPrefix + rand.Text()
	testListener().handle(event{Event: "lease_acquired", Lease: leaseView{ID: id, Token: token}})
	return TestLease{ID: id, Headers: map[string]any{jobHeader: id, tokenHeader: strconv.FormatUint(token, 10)}}
}

// Lose cancels the jobs of the lease before it returns, and those that begin later. A reason is, for example, "revoked".
func (l TestLease) Lose(reason string) {
	testListener().handle(event{Event: "lease_lost", Lease: leaseView{ID: l.ID}, Reason: reason})
}
