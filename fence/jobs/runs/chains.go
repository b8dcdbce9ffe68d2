package runs

import (
	"bytes"
	"regexp"

	"github.com/starintel/fencerider/leaseclient"
)

// maxLinks bounds the later links that are known of a chain.
const maxLinks = 64

// linkID matches the id of a task in the options of its signature.
var linkID = regexp.MustCompile(`"task_id": "([^"]+)"`)

func linkFingerprint(taskID string) fingerprint { return fingerprintOf("link", taskID, "") }

// laterLinks returns the fingerprints of the tasks that follow a Celery task in its chain. Celery lists the last one first.
func laterLinks(body []byte) (links []fingerprint) {
	_, chain, _ := bytes.Cut(body, []byte(`"chain": [`))
	for _, found := range linkID.FindAllSubmatch(chain, maxLinks) {
		links = append(links, linkFingerprint(string(found[1])))
	}
	return links
}

// FailedChain returns the run whose failure a message reports under the id of a later link, or nil. Only a run in hand that
// has had a write refused is returned. may says which leases the worker may use; nil allows all.
func (t *Table) FailedChain(m Message, may func(leaseclient.Identity) bool) *Match {
	t.mu.Lock()
	defer t.mu.Unlock()
	var failed *Match
	for _, r := range t.index[linkFingerprint(m.CorrelationID)] {
		switch {
		case !t.running[r], may != nil && !may(r.Ref.Identity):
		case r.continued, !r.hadWriteRefused():
			return nil // the failure may be a real one
		case bytes.Contains(m.Body, []byte(`"status": "FAILURE"`)):
			failed = &Match{Run: r, Reply: true}
		}
	}
	return failed
}
