package api

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence/leases"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/retry"
)

// endlessListing is a store whose pages take a second each, and have nothing for the caller.
type endlessListing struct{ leases.Store }

func (endlessListing) List(ctx context.Context, r leaseclient.ListRequest) (*leaseclient.Listed, error) {
	ctx, cancel := context.WithDeadline(ctx, r.Deadline)
	defer cancel()
	if !retry.Sleep(ctx, time.Second) {
		return nil, ctx.Err()
	}
	return &leaseclient.Listed{Next: r.Cursor + "+"}, nil
}

func TestListingBehindManyOtherLeasesEndsWithACursorBeforeItsDeadline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &Server{opts: Options{Store: endlessListing{}}}
		// As in the handler, the request has the deadline and the context has none.
		r := leaseclient.ListRequest{Deadline: time.Now().Add(5 * time.Second)}

		page, err := s.listCovered(t.Context(), &Principal{}, r)

		require.NoError(t, err)
		assert.Equal(t, "+++", page.Next)
	})
}
