package bench

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

const (
	// bulkSize is the number of documents in a _bulk_docs.
	bulkSize = 500
	// singleWrites is the number of requests in a round of single writes.
	singleWrites = 96
)

// revision names a document, with the revision that CouchDB has last told the worker.
type revision struct {
	ID  string `json:"id"`
	Rev string `json:"rev"`
}

// document returns a body with the id and the revision.
func (r revision) document(body string) string {
	if r.Rev == "" {
		return `{"_id":"` + r.ID + `",` + body[1:]
	}
	return `{"_id":"` + r.ID + `","_rev":"` + r.Rev + `",` + body[1:]
}

// writer writes the documents of one request, and notes their new revisions.
type writer func(send sender, docs []revision) error

// inBulk writes the same body to all documents. Each row must succeed.
func inBulk(body string) writer {
	return func(send sender, docs []revision) error {
		bodies := make([]string, len(docs))
		for i, doc := range docs {
			bodies[i] = doc.document(body)
		}
		rows, err := send(http.MethodPost, "/_bulk_docs", `{"docs":[`+strings.Join(bodies, ",")+`]}`, http.StatusCreated)
		if err != nil {
			return err
		}
		if stored := strings.Count(string(rows), `"ok":true`); stored != len(docs) {
			return fmt.Errorf("%d of %d documents are stored: %.300s", stored, len(docs), rows)
		}
		return json.Unmarshal(rows, &docs)
	}
}

func putOne(send sender, docs []revision) error {
	row, err := send(http.MethodPut, "/"+docs[0].ID, docs[0].document(kilobyte), http.StatusCreated)
	if err != nil {
		return err
	}
	return json.Unmarshal(row, &docs[0])
}

func getAndPutOne(send sender, docs []revision) error {
	if _, err := send(http.MethodGet, "/"+docs[0].ID, "", http.StatusOK); err != nil {
		return err
	}
	return putOne(send, docs)
}

func deleteOne(send sender, docs []revision) error {
	_, err := send(http.MethodDelete, "/"+docs[0].ID+"?rev="+docs[0].Rev, "", http.StatusOK)
	return err
}

// writeKind is a row of [BenchmarkCouchWrites].
type writeKind struct {
	name string
	// size is the number of documents in a request.
	size int
	// prepare, when set, creates the documents directly before the measured write, through the same peer.
	prepare, write writer
}

var writeKinds = []writeKind{
	{"bulk-create", bulkSize, nil, inBulk(kilobyte)},
	{"bulk-update", bulkSize, inBulk(kilobyte), inBulk(kilobyte)},
	{"bulk-delete", bulkSize, inBulk(kilobyte), inBulk(`{"_deleted":true}`)},
	{"create", 1, nil, putOne},
	{"update", 1, putOne, putOne},
	{"delete", 1, putOne, deleteOne},
	{"read-update", 1, putOne, getAndPutOne},
}

// BenchmarkCouchWrites makes every kind of document write directly, through the last release, and through the sidecar.
// A figure all_cpu is the CPU time of direct writes as a share of that through a sidecar, summed over CouchDB, Valkey and the sidecar.
func BenchmarkCouchWrites(b *testing.B) {
	for _, connections := range []int{1, benchConns} {
		for _, kind := range writeKinds {
			b.Run(fmt.Sprintf("%s,connections=%d", kind.name, connections), func(b *testing.B) { compareWrites(b, kind, connections) })
		}
	}
}

// compareWrites measures one row.
func compareWrites(b *testing.B, kind writeKind, connections int) {
	w, direct, mine := benchWorld(b)
	released := releasedPeer(w)
	n := singleWrites
	if kind.size > 1 {
		n = max(2, connections)
	}
	servers := serverPids(b)
	peers := []*peer{direct, released, mine}
	spent := make(map[*peer]time.Duration)
	// Each turn of a peer has a new database. Otherwise later turns would pay for its size, and for its compaction.
	var suffix string
	dropDatabase := func() {
		if suffix != "" {
			w.Direct(http.MethodDelete, suffix, "", http.StatusOK)
		}
	}
	defer dropDatabase()
	for _, p := range peers {
		docs := make([]revision, n*kind.size)
		run := func(write writer) {
			load(w, b, p.base+"/"+w.DB+suffix, connections, n, func(i int, send sender) error {
				return write(send, docs[i*kind.size:(i+1)*kind.size])
			})
		}
		p.before = func() {
			dropDatabase()
			suffix = leaseclient.NewID("")
			w.Direct(http.MethodPut, suffix, "", http.StatusCreated)
			for i := range docs {
				docs[i] = revision{ID: leaseclient.NewID("d")}
			}
			if kind.prepare != nil {
				run(kind.prepare)
			}
		}
		p.work = func() {
			before := cpuTime(b, servers)
			run(kind.write)
			spent[p] += cpuTime(b, servers) - before
		}
	}

	rounds(b, peers, n, "request", func(p *peer, _ int) { p.work() })

	b.ReportMetric(speeds(released, direct)[b.N/2], lastRelease+"_of_direct")
	if servers != nil {
		for _, p := range peers[1:] {
			b.ReportMetric(spent[direct].Seconds()/(spent[p]+p.cpu).Seconds(), p.name+"_all_cpu")
		}
	}
}

// serverPids returns the processes of CouchDB and Valkey; nil if one of them runs elsewhere, such as in a container.
func serverPids(b *testing.B) []int {
	var pids []int
	for _, server := range []string{"couchdb", "valkey"} {
		text, _ := os.ReadFile(filepath.Join(leasetest.Service(b, "FENCERIDER_TEST_SERVICES_DIR"), server, "pid"))
		pid, err := strconv.Atoi(strings.TrimSpace(string(text)))
		if err != nil {
			return nil
		}
		pids = append(pids, pid)
	}
	return pids
}
