package runs

// ContinuesJob reports whether a message that names a run's lease is that run's reply or retry by other signs, too. The name alone
// makes a copy of any event that has all fields of the job.
func (m *Match) ContinuesJob(message Message) bool {
	prints := FingerprintsOf(message)
	return m.Reply || m.returnsBy(message) || prints.content == m.prints.content || prints.sharesID(m.prints)
}

// CameWith reports whether the job's own message has named a lease. A worker that copies the job's headers passes that name on,
// and means nothing by it.
func (r *Run) CameWith(leaseID string) bool { return r.prints.lease == leaseFingerprint(leaseID) }
