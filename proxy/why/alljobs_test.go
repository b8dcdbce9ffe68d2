package why

import (
	"context"
	"strconv"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/journalstore"
	"github.com/starintel/fencerider/leaseclient/leasetest"
	"github.com/starintel/fencerider/leaseclient/valkeystore"
	"github.com/starintel/fencerider/proxy/roster"
)

// `cancel --restart-worker` concludes from a complete report that a run is over.
func TestFullReportIsCompleteOnlyForARequestedKey(t *testing.T) {
	store, err := valkeystore.Open(valkeystore.Options{
		URL: leasetest.Service(t, "FENCERIDER_TEST_VALKEY_URL"), Namespace: leaseclient.NewID("fencerider"),
	})
	require.NoError(t, err)
	defer store.Close()
	_, err = store.Init(t.Context(), valkeystore.InitOptions{Shards: 1})
	require.NoError(t, err)
	var activity roster.Activity
	for i := range 510 {
		activity.Items = append(activity.Items, roster.Item{Kind: roster.AtWorker, Identity: leaseclient.Identity{TargetID: strconv.Itoa(i)}})
	}
	report := func() (roster.About, roster.Activity) { return roster.About{Principal: "me", Instance: "a"}, activity }
	var sidecar sync.WaitGroup
	defer sidecar.Wait()
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	sidecar.Go(func() { roster.Publish(ctx, store, report, nil, zap.NewNop()) })
	e := Explainer{Store: store, Journal: journalstore.New(store), Policy: func() *policy.Policy { return nil }, Principal: "me", AllOwners: true}
	var answer Answer

	leasetest.Eventually(t, "the sidecar has written a full report", func() bool {
		answer, err = e.Explain(ctx, Question{Text: "order-7"})
		return err == nil && answer.MayOmitJobs()
	})
	assert.Empty(t, answer.Complete)

	leasetest.Eventually(t, "the sidecar has confirmed the key", func() bool {
		answer, err = e.Explain(ctx, Question{Text: "order-7", AllJobs: true})
		return err == nil && !answer.MayOmitJobs()
	})
	assert.Len(t, answer.Complete, 1)
}
