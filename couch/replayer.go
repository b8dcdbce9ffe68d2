package couch

import (
	"cmp"

	"go.uber.org/zap"

	"github.com/starintel/fencerider/couch/client"
	"github.com/starintel/fencerider/couch/docwrite"
	"github.com/starintel/fencerider/fence/policy"
)

// ReplayerOptions configure a [docwrite.Replayer].
type ReplayerOptions struct {
	// Upstream is CouchDB. Settlement uses the credentials of its URL.
	Upstream client.Couch
	// StampPath returns the path of the stamp, for commits whose document was too long for the log; nil means the default.
	StampPath func() policy.StampPath
	// Memos is as in [Options].
	Memos docwrite.MemoStore
	// Pending, when set, is shared with the [Handler] of this process.
	Pending *docwrite.Pending
	Logger  *zap.Logger
}

// NewReplayer returns the effector that finishes accepted document writes.
func NewReplayer(o ReplayerOptions) *docwrite.Replayer {
	if o.StampPath == nil {
		o.StampPath = func() policy.StampPath { return policy.DefaultStampPath }
	}
	return &docwrite.Replayer{
		Client: &docwrite.Client{Couch: o.Upstream}, Login: o.Upstream.AuthHeader(), Memos: o.Memos, Pending: o.Pending,
		StampPath: o.StampPath, Logger: cmp.Or(o.Logger, zap.NewNop()),
	}
}
