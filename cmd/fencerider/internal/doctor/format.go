package doctor

import (
	"context"

	"github.com/starintel/fencerider/leaseclient"
)

// The finding about a namespace of an earlier format. The sidecar logs the same words.
const (
	OldFormat       = "the namespace has an older format: jobs are slower, idle targets stay for ever, and a lossy failover needs `fencerider recover`"
	OldFormatRemedy = "when every sidecar has this version, run `fencerider upgrade --strict`: docs/operations.md#upgrading"
)

// format checks whether the namespace has the latest format.
func format(ctx context.Context, store Store) Finding {
	const check, dryRun = "lease store: format", true
	switch oldShards, err := store.Upgrade(ctx, dryRun); {
	case err != nil:
		return bad(check, NotChecked, string(leaseclient.CodeOf(err)), "")
	case oldShards > 0:
		return bad(check, Warning, OldFormat, OldFormatRemedy)
	}
	return good(check, "the latest")
}
