package docwrite

import (
	"net/http"
	"net/url"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/starintel/fencerider/couch/client"
	"github.com/starintel/fencerider/couch/couchtest"
	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/fence/fencetest"
	"github.com/starintel/fencerider/leaseclient"
)

// faultyTransport answers writes, or all requests, with one status. Without a status they get no answer.
type faultyTransport struct {
	status int
	all    bool
}

// RoundTrip implements [http.RoundTripper].
func (f faultyTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	switch {
	case !f.all && r.Method != http.MethodPut:
		return (&couchtest.Server{Rule: couchtest.Anybody}).Serve(r.Method, r.URL, "admin", nil), nil
	case f.status == 0:
		<-r.Context().Done()
		return nil, r.Context().Err()
	}
	return couchtest.Error(f.status, "fault", "fault"), nil
}

func TestSettlementWaitsIndefinitelyOnlyInAnOutage(t *testing.T) {
	effect, err := Payload{Version: PayloadVersion, Database: "db", ID: "doc", StampPath: "fence", Doc: []byte(`{}`), Plan: Plan{Checked: true}}.Encode()
	require.NoError(t, err)
	for _, status := range []int{0, 401, 408, 409, 425, 429, 500, 502, 503, 504, 507} {
		for _, all := range []bool{false, true} {
			synctest.Test(t, func(t *testing.T) {
				e := &Replayer{
					Client: &Client{Couch: client.Couch{URL: &url.URL{}, Transport: faultyTransport{status, all}}}, Login: login("admin"), Memos: &fencetest.MemoStore{}, Logger: zap.NewNop(),
				}
				var got, want []leaseclient.Outcome
				for start := time.Now(); got == nil && time.Since(start) < 2*maxFailureDuration; time.Sleep(2 * time.Second) { // virtual time
					got, _ = e.Settle(t.Context(), []leaseclient.Entry{{Commit: leaseclient.Commit{ID: "commit_a", Effect: effect}}}, fence.Claim{})
				}
				if !all || slices.Contains([]int{401, 409, 500, 507}, status) {
					want = []leaseclient.Outcome{leaseclient.OutcomeQuarantined}
				}
				if !slices.Equal(got, want) {
					t.Errorf("status %d, for all requests %v: %v, want %v", status, all, got, want)
				}
			})
		}
	}
}

func TestSettlementTriesAnErrorTenTimes(t *testing.T) {
	effect, err := Payload{Version: PayloadVersion, Database: "db", ID: "doc", StampPath: "fence", Doc: []byte(`{}`), Plan: Plan{Checked: true}}.Encode()
	require.NoError(t, err)
	synctest.Test(t, func(t *testing.T) {
		e := &Replayer{
			Client: &Client{Couch: client.Couch{URL: &url.URL{}, Transport: faultyTransport{status: 507}}}, Login: login("admin"), Memos: &fencetest.MemoStore{}, Logger: zap.NewNop(),
		}
		entries := []leaseclient.Entry{{Commit: leaseclient.Commit{ID: "commit_a", Effect: effect}}}
		for n := range 10 {
			if got, err := e.Settle(t.Context(), entries, fence.Claim{}); err == nil {
				t.Fatalf("%v after %d errors", got, n)
			}
		}
		if got, err := e.Settle(t.Context(), entries, fence.Claim{}); !slices.Equal(got, []leaseclient.Outcome{leaseclient.OutcomeQuarantined}) {
			t.Errorf("after 10 errors: %v, %v", got, err)
		}
	})
}
