package job

import (
	"crypto/rand"
	"strconv"
	"strings"
	"sync"
)

// testPrefix is the prefix of every [TestLease] ID. Real lease IDs never start with it.
const testPrefix = "fencerider-test-"

// testListener returns the listener that handles the simulated events of every [TestLease]. It
// never connects to a socket.
var testListener = sync.OnceValue(newListener)

func listenerOf(lease string) *listener {
	if strings.HasPrefix(lease, testPrefix) {
		return testListener()
	}
	return processListener()
}

// TestLease is a fake lease for unit testing a worker without a sidecar. It remains held until
// [TestLease.Lose] is called.
type TestLease struct {
	// ID is the lease ID to pass to [LeaseContext].
	ID string
	// Headers are the AMQP headers of a delivery under this lease, to pass to [Context].
	Headers map[string]any
}

// NewTestLease returns a new fake lease with the given fencing token.
func NewTestLease(token uint64) TestLease {
	id := testPrefix + rand.Text()
	testListener().handle(event{Event: "lease_acquired", Lease: leaseView{ID: id, Token: token}})
	return TestLease{ID: id, Headers: map[string]any{jobHeader: id, tokenHeader: strconv.FormatUint(token, 10)}}
}

// Lose simulates losing the lease for the given reason, such as "revoked". The contexts of all jobs
// running under the lease are cancelled before Lose returns. Jobs that start under the lease later
// begin with a cancelled context.
func (l TestLease) Lose(reason string) {
	testListener().handle(event{Event: "lease_lost", Lease: leaseView{ID: l.ID}, Reason: reason})
}
