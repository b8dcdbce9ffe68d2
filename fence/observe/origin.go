package observe

import (
	"hash/maphash"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/fence/jobs/runs"
	"github.com/starintel/fencerider/leaseclient"
)

// OriginOf returns the origin of the job in hand of a target. There is none beside a second job of that target, since either
// may have made a write.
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

// OriginOfCopy is [runs.Table.OriginOfCopy] for a worker's message.
func (o *Observer) OriginOfCopy(m runs.Message) string {
	return o.attempts.OriginOfCopy(m, o.opts.Policy(), nil)
}

// CheckOrigin records that a document would get an origin. It returns a refusal if an earlier write would have given the document a
// higher token of the origin's lock.
func (o *Observer) CheckOrigin(database, id string, used leaseclient.Ref, origin fence.Origin) error {
	if origin.Token == 0 {
		return nil
	}
	key := maphash.Comparable(o.seed, [2]string{database, id})
	origin.LeaseID, origin.ExecutionID, origin.TraceID = "", "", "" // saves memory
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
