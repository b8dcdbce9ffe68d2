package runs

// ContinuesJob reports whether a message that names a run's lease is that run's reply or retry by other signs, too. The name alone
// makes a copy of any event that has all fields of the job.
func (m *Match) ContinuesJob(message Message) bool {
	fingerprints := FingerprintsOf(message)
	return m.Reply || m.isOwnRoute(message) || fingerprints.content == m.fingerprints.content || fingerprints.sharesID(m.fingerprints)
}

// ArrivedWithLeaseID reports whether the job's own message has named a lease. A worker that copies the job's headers passes that name on,
// and means nothing by it.
func (a *Attempt) ArrivedWithLeaseID(leaseID string) bool {
	return a.fingerprints.lease == leaseFingerprint(leaseID)
}
