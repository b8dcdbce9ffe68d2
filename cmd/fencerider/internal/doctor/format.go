package doctor

import (
	"context"

	"github.com/starintel/fencerider/leaseclient"
)

// The warning and the remedy for a namespace that uses an older data format. They are exported so
// that the sidecar can log the same text.
const (
	OldFormat       = "the namespace has an older format: jobs are slower, idle targets stay for ever, and a lossy failover needs `fencerider recover`"
	OldFormatRemedy = "when every sidecar has this version, run `fencerider upgrade --strict`: docs/operations.md#upgrading"
)

// checkFormat checks whether the namespace uses the latest data format.
func checkFormat(ctx context.Context, store Store) Finding {
	const check, dryRun = "lease store: format", true
	switch oldShards, err := store.Upgrade(ctx, dryRun); {
	case err != nil:
		return newFinding(check, NotChecked, string(leaseclient.CodeOf(err)), "")
	case oldShards > 0:
		return newFinding(check, Warning, OldFormat, OldFormatRemedy)
	}
	return okFinding(check, "the latest")
}
