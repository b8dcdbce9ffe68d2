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
	// Upstream is the CouchDB server. Settlement authenticates with the credentials in its URL.
	Upstream client.Couch
	// StampPath returns the path of the stamp within a document. It is needed for commits whose
	// document was too large for the commit log. If it is nil, the default path is used.
	StampPath func() policy.StampPath
	// Memos stores the records that all sidecars share; see [Options].Memos.
	Memos docwrite.MemoStore
	// Pending, if set, is shared with this process's [Handler], so that the replayer can settle the
	// handler's writes with each worker's own credentials.
	Pending *docwrite.Pending
	Logger  *zap.Logger
}

// NewReplayer returns a replayer, which finishes document writes that were accepted into the commit
// log but not completed.
func NewReplayer(o ReplayerOptions) *docwrite.Replayer {
	if o.StampPath == nil {
		o.StampPath = func() policy.StampPath { return policy.DefaultStampPath }
	}
	return &docwrite.Replayer{
		Client: &docwrite.Client{Couch: o.Upstream}, Login: o.Upstream.AuthHeader(), Memos: o.Memos, Pending: o.Pending,
		StampPath: o.StampPath, Logger: cmp.Or(o.Logger, zap.NewNop()),
	}
}
