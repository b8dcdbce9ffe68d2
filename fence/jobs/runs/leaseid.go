package runs

// ContinuesJob reports whether there is evidence other than the lease ID that message is the job's
// reply or retry message. Going by the lease ID alone, any event that contains all of the job's
// fields would be mistaken for a copy of the job.
func (m *Match) ContinuesJob(message Message) bool {
	fingerprints := FingerprintsOf(message)
	return m.Reply || m.isOwnRoute(message) || fingerprints.content == m.fingerprints.content || fingerprints.sharesID(m.fingerprints)
}

// ArrivedWithLeaseID reports whether the job's own message already carried leaseID when it was
// delivered. A worker that copies the job's headers passes that ID on by accident, so the ID says
// nothing about the sender.
func (a *Attempt) ArrivedWithLeaseID(leaseID string) bool {
	return a.fingerprints.lease == leaseFingerprint(leaseID)
}
