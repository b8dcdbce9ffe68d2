package doctor

import "github.com/starintel/fencerider/leaseclient"

// checkRestart checks whether the lease store's data, settings and users would survive a Valkey
// restart.
func checkRestart(x leaseclient.Examination, sharesLocks bool) Finding {
	const check = "lease store: restart"
	const useFile = "start Valkey with a configuration file that it may write, and repeat its setup; " +
		"in a container: valkey-server /data/valkey.conf"
	const loss = "undoes what CONFIG SET and ACL SETUSER have changed, such as appendonly and the sidecar's user: "
	replayRemedy := "before the server restarts, " + leaseclient.ReplayRemedy + starIntelACLHint
	if sharesLocks {
		replayRemedy = "before the server restarts, " + leaseclient.StarIntelReplayRemedy
	}
	switch file := x.ConfigFile; {
	case x.Replay == leaseclient.ReplayNone:
		return okFinding(check, "keeps nothing, so a replica must take over; an empty primary needs `fencerider recover`")
	case x.Replay == leaseclient.ReplayPartial:
		return newFinding(check, Failed,
			`loses leases, counters and accepted writes: the server's user "default" may not write them when the append-only file is read`, replayRemedy)
	case x.Replay == leaseclient.ReplayHidden:
		return newFinding(check, Failed,
			"may lose leases, counters and accepted writes: the store's user may not ask, and the ACL file of v0.1.0 does lose them", replayRemedy)
	case file.Unsaved && file.Missing && file.RewriteFailed:
		return newFinding(check, Failed, loss+"the server has no configuration file, so CONFIG REWRITE has failed", useFile)
	case x.Replay != leaseclient.ReplayWhole:
		// Skip the configuration file checks, because this may be a managed Valkey. Providers also
		// change settings at run time, but have their own way of restoring them.
		return newFinding(check, NotChecked, "what it keeps is not known: the server does not say, or its user may not run ACL DRYRUN",
			`at a provider, nothing; on your own server, as an administrator, see that ACL GETUSER default shows ~* and +@all`)
	case file.Unsaved && file.Missing:
		return newFinding(check, Warning, loss+"the server has no configuration file", "add the changes to its command line, or "+useFile)
	case file.Unsaved:
		return newFinding(check, Warning, loss+"CONFIG REWRITE has failed", "let Valkey write its configuration file and repeat that command, or edit the file")
	case file.Unverified:
		return newFinding(check, NotChecked, "whether its configuration file has the present settings is not known",
			"after CONFIG SET, run CONFIG REWRITE or edit the file")
	case file.NewUsers:
		return okFinding(check, "keeps everything in its files; users from ACL SETUSER are there only after ACL SAVE or CONFIG REWRITE")
	case file.Missing:
		return okFinding(check, "keeps everything if the server gets the same arguments again; it has no configuration file")
	}
	return okFinding(check, "keeps everything")
}
