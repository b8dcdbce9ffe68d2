package doctor

import (
	"context"

	"github.com/starintel/fencerider/leaseclient"
)

// The warning and the remedy for a namespace that uses an older data format. They are exported so
// that the sidecar can log the same text.
const (
	OldFormat = "the namespace uses an older format: jobs are slower, idle keys are never cleaned up, " +
		"and a Valkey failover that loses data requires `fencerider recover`"
	OldFormatRemedy = "once every sidecar runs this version, run `fencerider upgrade --strict`; see docs/upgrading.md#upgrade-the-storage-format"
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
	return okFinding(check, "the namespace uses the latest format")
}
