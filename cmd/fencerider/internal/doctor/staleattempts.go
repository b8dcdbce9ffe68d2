package doctor

import "context"

// checkStaleAttempts reports the risk if a job may outlive its channel. Only the running sidecar knows who starts its worker.
func checkStaleAttempts(_ context.Context, o Options) []Finding {
	if o.UnderDev || !o.Policy.StaleAttemptsMayRun() {
		return nil
	}
	return []Finding{newFinding("lost jobs", NotChecked,
		"whether a library stops lost jobs, or somebody restarts the worker. With neither, later jobs wait for a lost job "+
			"until its process has exited, at most for FENCERIDER_JOB_TIMEOUT; a lost job that runs longer can overwrite their results",
		"nothing with a library; else run the worker under `fencerider exec` or `fencerider follow`, give it the probes, or set lost_job in the policy")}
}
