package fence

import "errors"

// These errors come with the cause of a job's wait, if this sidecar may not run the job's target.
var (
	// ErrHandOver says that the job should be requeued at once, for another replica.
	ErrHandOver = errors.New("another replica should run this job")
	// ErrTargetStopped says that no replica is known to run the target, and that the worker may run other targets.
	ErrTargetStopped = errors.New("no replica runs this target")
)
