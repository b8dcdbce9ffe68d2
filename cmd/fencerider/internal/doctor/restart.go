package doctor

import "github.com/starintel/fencerider/leaseclient"

// checkRestart checks whether the lease store's data, settings and users would survive a Valkey
// restart.
func checkRestart(x leaseclient.Examination, sharesLocks bool) Finding {
	const check = "lease store: restart"
	const useFile = "start Valkey with a writable configuration file, and repeat the Valkey setup; " +
		"in a container: valkey-server /data/valkey.conf"
	const loss = "a Valkey restart would undo the changes made with CONFIG SET and ACL SETUSER, " +
		"such as appendonly and the sidecar's user: "
	replayRemedy := "before the server restarts, " + leaseclient.ReplayRemedy + starIntelACLHint
	if sharesLocks {
		replayRemedy = "before the server restarts, " + leaseclient.StarIntelReplayRemedy
	}
	switch file := x.ConfigFile; {
	case x.Replay == leaseclient.ReplayNone:
		return okFinding(check,
			"Valkey has no append-only file, so a replica must take over when it restarts; if a primary comes back empty, "+
				"run `fencerider recover`")
	case x.Replay == leaseclient.ReplayPartial:
		return newFinding(check, Failed,
			`a Valkey restart would lose leases, counters and accepted writes, `+
				`because the user "default" lacks the permissions to replay them from the append-only file`, replayRemedy)
	case x.Replay == leaseclient.ReplayHidden:
		return newFinding(check, Failed,
			"a Valkey restart may lose leases, counters and accepted writes: the sidecar's user lacks permission to check, "+
				"as with the ACL file from v0.1.0, which does cause this loss", replayRemedy)
	case file.Unsaved && file.Missing && file.RewriteFailed:
		return newFinding(check, Failed, loss+"the server has no configuration file, so CONFIG REWRITE has failed", useFile)
	case x.Replay != leaseclient.ReplayWhole:
		// Skip the configuration file checks, because this may be a managed Valkey. Providers also
		// change settings at run time, but have their own way of restoring them.
		return newFinding(check, NotChecked,
			"could not determine what survives a Valkey restart: the server does not report it, "+
				"or the sidecar's user cannot run ACL DRYRUN",
			`a managed Valkey needs no action; on your own server, `+
				`check as an administrator that ACL GETUSER default shows ~* and +@all`)
	case file.Unsaved && file.Missing:
		return newFinding(check, Warning, loss+"the server has no configuration file",
			"add the changes to Valkey's command line, or "+useFile)
	case file.Unsaved:
		return newFinding(check, Warning, loss+"CONFIG REWRITE has failed",
			"make Valkey's configuration file writable and run CONFIG REWRITE again, or edit the file")
	case file.Unverified:
		return newFinding(check, NotChecked, "could not determine whether Valkey's configuration file contains its current settings",
			"after CONFIG SET, run CONFIG REWRITE or edit the configuration file")
	case file.NewUsers:
		return okFinding(check,
			"data and settings survive a restart; users created with ACL SETUSER survive only after ACL SAVE or CONFIG REWRITE")
	case file.Missing:
		return okFinding(check,
			"data, settings and users survive a restart if Valkey is started with the same arguments; it has no configuration file")
	}
	return okFinding(check, "data, settings and users survive a restart")
}
