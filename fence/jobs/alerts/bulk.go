package alerts

import (
	"fmt"
	"maps"
	"slices"
)

// Bulk is a request with several refused documents. It raises one alert for each job's target that the documents have, and one
// for all other documents. The board's lock guards it.
type Bulk struct {
	// refused counts the documents, and targets their different targets.
	refused, keys int
	// groups has the documents by their job's target. The other documents are under the empty text.
	groups map[string]*bulkGroup
}

// NewBulk returns the record of a request, given the target of each refused document. It is nil for fewer than two documents.
func NewBulk(keys []string) *Bulk {
	if len(keys) < 2 {
		return nil
	}
	different := slices.Compact(slices.Sorted(slices.Values(keys)))
	return &Bulk{refused: len(keys), keys: len(different), groups: map[string]*bulkGroup{}}
}

// MayBeBatchOf reports whether each target of the bulk can be that of one of some jobs.
func (b *Bulk) MayBeBatchOf(jobs int) bool { return b.keys <= jobs }

// bulkGroup has the refusals of a bulk that share one alert.
type bulkGroup struct {
	reported bool
	// added counts the refusals. missing has those that wait for the end of a job with a lease, by their keys.
	added   int
	missing map[string]*Refusal
}

// add makes the refusal of a write a member of the bulk. b may be nil.
func (b *Bulk) add(p *Refusal, w Write) {
	if b == nil {
		return
	}
	key := w.TargetID
	if !w.ForJob {
		key = ""
		p.result.Cause = fmt.Sprintf("one of %d refused documents of a request; %s", b.refused, p.result.Cause)
	}
	if b.groups[key] == nil {
		b.groups[key] = &bulkGroup{missing: map[string]*Refusal{}}
	}
	p.group = b.groups[key]
	p.group.added++
	p.position = p.group.added
}

// firstMissing returns the earliest refusal that no write has cleared; nil for none.
func (p *bulkGroup) firstMissing() *Refusal {
	if len(p.missing) == 0 {
		return nil
	}
	return slices.MinFunc(slices.Collect(maps.Values(p.missing)), func(a, b *Refusal) int { return a.position - b.position })
}
