package why

import (
	"context"
	"time"

	"github.com/starintel/fencerider/couch/docwrite"
	"github.com/starintel/fencerider/leaseclient"
)

// The causes of quarantined writes are stored as memos in one scope, whose size the store bounds.
const (
	causeScope     = "causes of quarantine"
	causeRetention = 30 * 24 * time.Hour
	// causeTimeout bounds the writing of a cause, for which settlement waits.
	causeTimeout = 2 * time.Second
)

func causeMemoName(e leaseclient.Entry) string { return e.LeaseID + " " + e.ID }

// SaveQuarantineCause stores why a write goes to quarantine. Every owner may read the cause, so the cause must not contain data
// of the write.
func SaveQuarantineCause(ctx context.Context, memory docwrite.MemoStore, e leaseclient.Entry, cause string) error {
	ctx, cancel := context.WithTimeout(ctx, causeTimeout)
	defer cancel()
	_, err := memory.KeepMemo(ctx, causeScope, causeMemoName(e), cause, causeRetention)
	return err
}

// quarantineCause returns why a write is in quarantine.
func (in *query) quarantineCause(ctx context.Context, e leaseclient.Entry) string {
	if cause, err := in.Store.Memo(ctx, causeScope, causeMemoName(e)); err == nil && cause != "" {
		return cause
	}
	return "the cause is not on record; the log of a sidecar has it"
}
