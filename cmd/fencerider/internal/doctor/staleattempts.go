package doctor

import "context"

// checkStaleAttempts points out the risk of a policy under which a stale attempt (one that has lost
// its lease) may keep running after its channel closes. The state is "not checked", because only
// the running sidecar knows whether anything supervises its worker.
func checkStaleAttempts(_ context.Context, o Options) []Finding {
	if o.UnderDev || !o.Policy.StaleAttemptsMayRun() {
		return nil
	}
	return []Finding{newFinding("lost jobs", NotChecked,
		"whether a library stops lost jobs, or somebody restarts the worker. With neither, later jobs wait for a lost job "+
			"until its process has exited, at most for FENCERIDER_JOB_TIMEOUT; a lost job that runs longer can overwrite their results",
		"nothing with a library; else run the worker under `fencerider exec` or `fencerider follow`, give it the probes, or set lost_job in the policy")}
}
