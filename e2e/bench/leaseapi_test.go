package bench

import (
	"fmt"
	"net/http"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/starintel/fencerider/e2e/harness"
)

// acquireReleaseFunc returns a function that acquires and releases a target over a sidecar's control socket.
func acquireReleaseFunc(s *harness.Sidecar) func(key string) error {
	ask := controlClient(s)
	return func(key string) error {
		code, answer := ask("/v1/leases/acquire", fmt.Sprintf(`{"target_id":%q}`, key))
		if l, ok := answer["lease"].(map[string]any); ok {
			code, answer = ask("/v1/leases/release", fmt.Sprintf(`{"lease_id":%q}`, l["lease_id"]))
		}
		if code != http.StatusOK {
			return fmt.Errorf("%s is answered %d %v", key, code, answer)
		}
		return nil
	}
}

// registryRequests counts the requests of a sidecar to the registry, those of its readiness checks included.
func registryRequests(s *harness.Sidecar) (n float64) {
	for _, result := range []string{"2xx", "4xx", "5xx", "failed"} {
		n += s.Metric(`fencerider_upstream_seconds_count{result="` + result + `",upstream="registry"}`)
	}
	return n
}

// BenchmarkLeaseAPI measures pairs of an acquisition and a release by 16 clients of the control socket. The peers are
// the last release, and etcd with a lease for each lock.
func BenchmarkLeaseAPI(b *testing.B) {
	const n, clients = 800, 16
	for _, kind := range []string{"known", "new"} {
		b.Run(kind, func(b *testing.B) {
			w := harness.NewWorld(b)
			earlier, s := jobSidecar(w, lastRelease), jobSidecar(w, "plain")
			pair := map[string]func(string) error{"etcd": startEtcd(b).pair, lastRelease: acquireReleaseFunc(earlier), "sidecar": acquireReleaseFunc(s)}
			peers := []*peer{{name: "etcd"}, {name: lastRelease, pids: []int{earlier.Cmd.Process.Pid}}, {name: "sidecar", pids: []int{s.Cmd.Process.Pid}}}
			work := func(p *peer, round int) {
				if kind == "known" {
					round = 0
				}
				var group errgroup.Group
				group.SetLimit(clients)
				for _, target := range makeKeys(fmt.Sprint(p.name, "-", round), n) {
					group.Go(func() error { return pair[p.name](target) })
				}
				require.NoError(b, group.Wait())
			}
			for _, p := range peers {
				work(p, 0)
			}
			before := registryRequests(s)

			rounds(b, peers, n, "pair", work)
			b.ReportMetric(speeds(peers[1], peers[0])[b.N/2], lastRelease+"_of_etcd")
			b.ReportMetric((registryRequests(s)-before)/float64(n*b.N), "registry_requests/pair")
		})
	}
}
