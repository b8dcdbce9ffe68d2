package doctor

import "context"

// checkStaleAttempts reports a risk if the policy lets a stale attempt (a job that has lost its
// lease) keep running after its AMQP channel closes. The finding's state is "not checked", because
// only the running sidecar knows whether anything supervises its worker.
func checkStaleAttempts(_ context.Context, o Options) []Finding {
	if o.UnderDev || !o.Policy.StaleAttemptsMayRun() {
		return nil
	}
	return []Finding{newFinding("lost jobs", NotChecked,
		"doctor cannot tell whether a job that loses its lease is stopped, by a client library or a worker restart. "+
			"If it is not, later jobs wait until its process exits, for at most FENCERIDER_JOB_TIMEOUT; "+
			"if the stale attempt runs longer, it can overwrite their results",
		"no action is needed if the worker uses a client library; otherwise, "+
			"run it under `fencerider exec` or `fencerider follow`, configure its Kubernetes probes, or set lost_job in the policy")}
}
