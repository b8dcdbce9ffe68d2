package valkeystore

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// The holder's machine sleeps for longer than the TTL before it reads the reply.
func TestRenewalWhoseReplyIsLateCountsOnlyIfTheLeaseIsStillActive(t *testing.T) {
	t.Parallel()
	for ended, want := range map[bool]leaseclient.Code{false: "", true: leaseclient.CodeLost} {
		forger, through := throughForger(t)
		var clock leasetest.Clock
		f := newFixture(t, through, func(o *Options) { o.Clock = &clock })
		l, other := f.acquire(t, testIdentity("a"), "one").Lease, f.newSecondStore(t)
		forger.set(func(to replyKind, _ []string) []byte {
			if to.code != "lease_renewed" {
				return nil
			}
			clock.Suspend(time.Minute)
			if ended {
				_, err := other.Release(t.Context(), releaseRequest(l))
				assert.NoError(t, err)
			}
			return nil
		})
		_, err := f.Renew(t.Context(), renewRequest(l))
		wantCode(t, err, want)
	}
}

func TestPossiblyReleasedJobLeaseStaysInvalidAfterARestart(t *testing.T) {
	t.Parallel()
	r, restart := restartable(t, 0)
	forger, through := throughForger(t)
	holder := r.newClient(t, through)
	doubtful, refused := holder.acquirePerJob(t, testIdentity("doubtful")).Lease, holder.acquirePerJob(t, testIdentity("refused")).Lease
	restore := r.backup(t)
	for class, l := range map[string]leaseclient.Lease{"ERR": doubtful, "LOADING": refused} {
		forger.set(func(replyKind, []string) []byte { return []byte("-" + class + " failed\r\n") })
		request := releaseRequest(l)
		request.Brief = &leaseclient.BriefRelease{AcquiredBy: l.RequestID}
		_, err := holder.Release(t.Context(), request)
		require.Error(t, err)
	}
	forger.set(nil)
	restore()
	restart()
	wantCode(t, holder.write(t, doubtful), leaseclient.CodeLost)
	assert.NoError(t, holder.write(t, refused), "a lease whose release has certainly not run")
}
