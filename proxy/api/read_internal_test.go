package api

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence/leases"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest/bubble"
	"github.com/starintel/fencerider/leaseclient/retry"
)

// endlessListing is a store whose pages take a second each, and have nothing for the caller.
type endlessListing struct{ leases.Store }

func (endlessListing) List(ctx context.Context, r leaseclient.ListRequest) (*leaseclient.Listed, error) {
	if !retry.Sleep(ctx, time.Second) {
		return nil, ctx.Err()
	}
	return &leaseclient.Listed{Next: r.Cursor + "+"}, nil
}

func TestListingBehindManyOtherLeasesEndsWithACursorBeforeItsDeadline(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		s := &Server{opts: Options{Store: endlessListing{}}}
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()

		page, err := s.listCovered(ctx, &Principal{}, leaseclient.ListRequest{})

		require.NoError(t, err)
		assert.Equal(t, "+++", page.Next)
	})
}
