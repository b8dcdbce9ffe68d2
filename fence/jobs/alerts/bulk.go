package alerts

import (
	"fmt"
	"maps"
	"slices"
)

// Bulk groups the refused documents of one bulk request, so that they don't each raise an alert.
// Documents that have the key of one of the worker's jobs share one alert per key, and all the
// remaining documents share one more. The board's lock guards a Bulk.
type Bulk struct {
	// refused is the number of refused documents, and keys is the number of distinct keys among
	// them.
	refused, keys int
	// groups maps a job's key to the refused documents with that key. Documents that match no job
	// are grouped under "".
	groups map[string]*bulkGroup
}

// NewBulk returns a Bulk for a request, given the key of each refused document. It returns nil if
// fewer than two documents were refused.
func NewBulk(keys []string) *Bulk {
	if len(keys) < 2 {
		return nil
	}
	different := slices.Compact(slices.Sorted(slices.Values(keys)))
	return &Bulk{refused: len(keys), keys: len(different), groups: map[string]*bulkGroup{}}
}

// MayBeBatchOf reports whether the request could be the combined output of the given number of
// jobs. A job has one key, so the request must not have more distinct keys than there are jobs.
func (b *Bulk) MayBeBatchOf(jobs int) bool { return b.keys <= jobs }

// bulkGroup is a set of refused documents from one bulk request that share a single alert.
type bulkGroup struct {
	reported bool
	// added counts the refusals added to the group. missing holds those that haven't been retried
	// successfully, indexed by [Write].Key. They stay there until a job that holds a lease finishes
	// and reports them.
	added   int
	missing map[string]*Refusal
}

// add puts p, the refusal of write w, into the group for its key. It does nothing if b is nil.
func (b *Bulk) add(p *Refusal, w Write) {
	if b == nil {
		return
	}
	key := w.TargetID
	if !w.ForJob {
		key = ""
		p.result.Cause = fmt.Sprintf("one of %d documents refused in the same bulk request; %s", b.refused, p.result.Cause)
	}
	if b.groups[key] == nil {
		b.groups[key] = &bulkGroup{missing: map[string]*Refusal{}}
	}
	p.group = b.groups[key]
	p.group.added++
	p.position = p.group.added
}

// firstMissing returns the group's earliest refused write that hasn't been retried successfully, or
// nil if there is none.
func (p *bulkGroup) firstMissing() *Refusal {
	if len(p.missing) == 0 {
		return nil
	}
	return slices.MinFunc(slices.Collect(maps.Values(p.missing)), func(a, b *Refusal) int { return a.position - b.position })
}
