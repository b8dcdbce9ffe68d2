package fence

import (
	"context"
	"errors"
)

// These errors come with the cause of a job's wait, if this sidecar may not run the job's target.
var (
	// ErrHandOver says that the job should be requeued at once, for another replica.
	ErrHandOver = errors.New("another replica should run this job")
	// ErrTargetStopped says that no replica is known to run the target, and that the worker may run other targets.
	ErrTargetStopped = errors.New("no replica runs this target")
)

// Places is implemented by [Jobs] that keep the order of a target's jobs across sidecars.
type Places interface {
	// KeepPlaces makes other sidecars wait for the jobs of a consumer that is being cancelled, including those in hand. It
	// returns when the store has recorded their places, when the store has failed, or when ctx ends.
	KeepPlaces(ctx context.Context, channel uint64, queue string)
}
