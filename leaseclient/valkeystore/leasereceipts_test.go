package valkeystore

import (
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
)

func TestReceiptOfALeaseFollowsItsRecordUntilTheRelease(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	lease := f.acquire(t, testIdentity("a"), "one").Lease
	expiry := func(l leaseclient.Lease) string { return "\x00" + strconv.FormatInt(int64(l.ExpiresAt), 10) + "\x00" }
	assert.Contains(t, f.receipts.get(lease.LeaseID), expiry(lease))

	other := f.newSecondStore(t)
	renewed, err := other.Renew(t.Context(), renewRequest(lease))
	require.NoError(t, err)
	assert.Contains(t, other.receipts.get(lease.LeaseID), expiry(renewed.Lease), "a process that has resumed the lease")
	assert.True(t, strings.HasSuffix(other.receipts.get(lease.LeaseID), "\x00active"))

	_, err = other.Release(t.Context(), releaseRequest(lease))
	require.NoError(t, err)
	assert.Empty(t, other.receipts.all)
}

func TestReceiptsOfLeasesThatNobodyReleasesDoNotPileUp(t *testing.T) {
	t.Parallel()
	var r leaseReceipts
	r.put("long", leaseReceipt{"held", time.Hour}, 0)
	for i := range time.Duration(1000) {
		r.put(i.String(), leaseReceipt{"short", i + 10}, i)
	}
	assert.Less(t, len(r.all), 30)
	assert.Equal(t, "held", r.get("long"))
}
