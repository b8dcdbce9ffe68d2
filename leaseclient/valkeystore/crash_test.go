package valkeystore

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// crashEnv tells the test's own binary to be a service that acquires a lease.
// Its value is the URL, the namespace and the request id.
const crashEnv = "FENCERIDER_TEST_CRASH"

// crashing is that service. It is killed while it waits for its answer.
func crashing(spec string) {
	p := strings.Fields(spec)
	s, err := Open(Options{URL: p[0], Namespace: p[1], CallTimeout: time.Minute})
	if err == nil {
		r := acquireRequest(testIdentity("a"), "one")
		r.RequestID = p[2]
		_, err = s.Acquire(context.Background(), r)
	}
	fmt.Println(err)
}

// crash starts the service behind a link and kills it at a signal of the link.
func crash(t *testing.T, f *fixture, link *leasetest.Link, requestID string, at <-chan struct{}) {
	t.Helper()
	raw := serverURL(t, "FENCERIDER_TEST_VALKEY_URL")
	cmd := exec.Command(os.Args[0])
	cmd.Env = append(os.Environ(), crashEnv+"="+strings.Replace(raw, addrOf(t, raw), link.Addr(), 1)+" "+f.ns+" "+requestID)
	require.NoError(t, cmd.Start())
	defer func() { _ = cmd.Wait() }()
	select {
	case <-at:
	case <-time.After(30 * time.Second):
		t.Error("the service did not come that far")
	}
	assert.NoError(t, cmd.Process.Kill())
}

// retry repeats a request as the next run of the service.
func (f *fixture) retry(t *testing.T, requestID string) *leaseclient.Acquired {
	t.Helper()
	r := acquireRequest(testIdentity("a"), "one")
	r.RequestID = requestID
	a, err := f.newSecondStore(t).Acquire(t.Context(), r)
	require.NoError(t, err)
	return a
}

func TestRace10ServiceThatCrashedAfterTheGrantFindsIt(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	id := testIdentity("a")
	for i := range 5 {
		link, _ := throughLink(t)
		// The script has run when its answer comes by.
		requestID := leaseclient.NewID("request")
		link.DropRepliesTo(requestID)
		crash(t, f, link, requestID, link.DroppedReplies())
		granted := f.hash(t, f.key(t, "lease", id))
		if granted["request_id"] != requestID {
			t.Fatalf("round %d: nothing was granted before the crash: %v", i, granted)
		}
		a := f.retry(t, requestID)
		if !a.Replayed || a.Lease.LeaseID != granted["lease_id"] || a.Lease.Token != uint64(i+1) || f.counter(t, id) != uint64(i+1) {
			t.Fatalf("round %d: %+v, counter %d, held %v", i, a, f.counter(t, id), granted)
		}
		f.release(t, a.Lease)
	}
}

func TestRace11ServiceThatCrashedBeforeTheGrantMayStillMakeItOnce(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	id := testIdentity("a")
	for i := range 5 {
		link, _ := throughLink(t)
		requestID := leaseclient.NewID("request")
		link.DropRequests(requestID)
		crash(t, f, link, requestID, link.DroppedRequests())
		if h := f.holder(t, id); h != "" || f.counter(t, id) != uint64(i) {
			t.Fatalf("round %d: %q was granted, counter %d", i, h, f.counter(t, id))
		}
		a := f.retry(t, requestID)
		if a.Replayed || a.Lease.Token != uint64(i+1) {
			t.Fatalf("round %d: %+v", i, a)
		}
		again := f.retry(t, requestID)
		if !again.Replayed || again.Lease.LeaseID != a.Lease.LeaseID || f.counter(t, id) != uint64(i+1) {
			t.Fatalf("round %d: %+v, counter %d", i, again, f.counter(t, id))
		}
		f.release(t, a.Lease)
	}
}
