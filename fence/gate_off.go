//go:build gateoff

package fence

import (
	"cmp"
	"time"

	"github.com/starintel/fencerider/leaseclient"
)

// gateOff disables fencing, so a build with the gateoff tag protects nothing. That build exists
// only to show that the fencing tests fail without fencing.
const gateOff = true

// acceptUnchecked accepts every commit without asking the store, as a proxy without fencing would.
func (c *Coordinator) acceptUnchecked(ref leaseclient.Ref, commits []leaseclient.Commit) []*Accepted {
	out := make([]*Accepted, len(commits))
	now := leaseclient.StoreTime(time.Now().UnixMilli())
	for i, cm := range commits {
		out[i] = NewAccepted(cm, Stamp{
			LockKey: ref.LockKey, LeaseID: ref.LeaseID, Token: ref.Token,
			ExecutionID: ref.ExecutionID, TraceID: cmp.Or(cm.TraceID, ref.TraceID), CommitID: cm.ID,
			AcceptedAt: now, NotAfter: now.Add(time.Hour), ExpiresAt: now.Add(time.Hour),
		}, c.opts.Clock, c.opts.Clock.Boot()+time.Hour, "")
	}
	return out
}
