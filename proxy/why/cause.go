package why

import (
	"context"
	"time"

	"github.com/starintel/fencerider/couch/docwrite"
	"github.com/starintel/fencerider/leaseclient"
)

// A write that can't be delivered is quarantined (set aside for an operator). The reason is saved
// as a memo, which is a small expiring value in the lease store. All these memos are stored in one
// group, causeScope, and the store limits the size of that group.
const (
	causeScope     = "causes of quarantine"
	causeRetention = 30 * 24 * time.Hour
	// causeTimeout is the timeout for saving the reason why a write is quarantined. The save blocks
	// settlement (finishing the writes that a sidecar left open), so it must be quick.
	causeTimeout = 2 * time.Second
)

func causeMemoName(e leaseclient.Entry) string { return e.LeaseID + " " + e.ID }

// SaveQuarantineCause records why a write is being quarantined. Every owner can read the cause, so
// it must not contain any data from the write.
func SaveQuarantineCause(ctx context.Context, memory docwrite.MemoStore, e leaseclient.Entry, cause string) error {
	ctx, cancel := context.WithTimeout(ctx, causeTimeout)
	defer cancel()
	_, err := memory.KeepMemo(ctx, causeScope, causeMemoName(e), cause, causeRetention)
	return err
}

// quarantineCause returns the recorded reason why a write was quarantined, or a pointer to the logs
// if no reason can be read.
func (in *query) quarantineCause(ctx context.Context, e leaseclient.Entry) string {
	if cause, err := in.Store.Memo(ctx, causeScope, causeMemoName(e)); err == nil && cause != "" {
		return cause
	}
	return "the cause was not recorded; check the sidecars' logs"
}
