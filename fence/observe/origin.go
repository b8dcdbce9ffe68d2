package observe

import (
	"hash/maphash"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/fence/jobs/runs"
	"github.com/starintel/fencerider/leaseclient"
)

// OriginOf returns the origin (the stamp on the message) of the unacknowledged job for id. It
// returns the zero value if there may be several such jobs, because a write could then come from
// any of them.
func (o *Observer) OriginOf(id leaseclient.Identity) fence.JobOrigin {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.jobsByKey[id] != 1 || o.overflowing > 0 {
		return fence.JobOrigin{}
	}
	for e := o.atWorker.Front(); e != nil; e = e.Next() {
		if j := e.Value.(*job); j.id == id && j.origin != nil {
			return *j.origin
		}
	}
	return fence.JobOrigin{}
}

// OriginOfCopy returns the origin header to add to m if m is a job's retry message, and an empty
// string otherwise. See [runs.Table.OriginOfCopy].
func (o *Observer) OriginOfCopy(m runs.Message) string {
	return o.attempts.OriginOfCopy(m, o.opts.Policy(), nil)
}

// CheckOrigin records that a document would be stamped with origin. It returns a "superseded" error
// if an earlier write to the document had an origin with the same lock and a higher fencing token.
func (o *Observer) CheckOrigin(database, id string, used leaseclient.Ref, origin fence.Origin) error {
	if origin.Token == 0 {
		return nil
	}
	key := maphash.Comparable(o.seed, [2]string{database, id})
	origin.LeaseID, origin.ExecutionID, origin.TraceID = "", "", "" // Drop the unneeded IDs to save memory.
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.origins[key].Supersedes(origin) {
		return fence.SupersededError(used)
	}
	if o.originLocks >= maxStamps {
		o.origins, o.originLocks = map[uint64]fence.Origins{}, 0
	}
	before := o.origins[key]
	o.origins[key] = before.With(origin)
	o.originLocks += len(o.origins[key].All()) - len(before.All())
	return nil
}
