package bench

import (
	"encoding/json"
	"net/http"
	"slices"
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/couch/client"
	"github.com/starintel/fencerider/couch/registry"
	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient"
)

// registrySizes are the bytes of a database: those of its files, and those that a compaction keeps.
type registrySizes struct{ File, Active float64 }

// sizesOf returns the sizes of the world's database.
func sizesOf(w *harness.World) registrySizes {
	w.T.Helper()
	var about struct{ Sizes registrySizes }
	require.NoError(w.T, json.Unmarshal([]byte(w.Direct(http.MethodGet, "", "", http.StatusOK).Body), &about))
	return about.Sizes
}

// BenchmarkJobRegistry measures the registry's entry of a target that has had 1,000 jobs. CouchDB keeps the ids of as many
// revisions as the database's _revs_limit says, and writes all of them with each change.
func BenchmarkJobRegistry(b *testing.B) {
	const earlier, jobs = 1000, 40
	id := harness.Identity(b, "busy")
	var peers []*peer
	figures := map[string]float64{}
	for _, limit := range []int{1000, 20} {
		w := harness.NewWorld(b)
		w.Direct(http.MethodPut, "/_revs_limit", strconv.Itoa(limit), http.StatusOK)
		r, err := registry.Open(registry.Options{Couch: client.New(w.Couch, client.Options{}), Database: w.DB, Namespace: w.Namespace})
		if err != nil {
			b.Fatal(err)
		}
		b.Cleanup(func() { _ = r.Close() })
		var token uint64
		register := func(n int) {
			for range n {
				token++
				if err := r.Register(b.Context(), id, token, leaseclient.NewID("lease"), ""); err != nil {
					b.Fatal(err)
				}
			}
		}
		register(earlier)
		// A compaction can shrink the files at any time, so the median of single jobs counts.
		var grown []float64
		for range jobs {
			before := sizesOf(w)
			register(1)
			grown = append(grown, sizesOf(w).File-before.File)
		}
		slices.Sort(grown)
		p := &peer{name: "limit-" + strconv.Itoa(limit), work: func() { register(jobs) }}
		figures[p.name+"_bytes/target"], figures[p.name+"_file_bytes/job"] = sizesOf(w).Active, grown[jobs/2]
		peers = append(peers, p)
	}
	rounds(b, peers, jobs, "job", func(p *peer, _ int) { p.work() })
	for unit, n := range figures {
		b.ReportMetric(n, unit)
	}
}
