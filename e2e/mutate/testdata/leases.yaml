- rule: the store decides about a lease of the state file
  file: fence/leases/resume.go
  from: 'case code.Info().Retryable:'
  to: 'case false:'
  package: fence/leases
  test: TestResumeAsksTheStoreAboutEachLease
- rule: nobody uses a recovering lease
  file: fence/leases/table.go
  from: 'l == nil || l.admitSeq == 0'
  to: 'l == nil'
  package: fence/leases
  test: TestRecoveringLeaseIsUnusable
- rule: nobody uses a sealed lease
  file: fence/leases/keeper.go
  from: 'm.advance(l, awaitingHandOver)'
  to: 'm.admit(l)'
  package: fence/leases
  test: TestLeaseIsUnusableBeforeHandOver
- rule: a leaving lease waits for its writes
  file: fence/leases/release.go
  from: 'left = n; n == 0'
  to: 'left = n; n >= 0'
  package: fence/leases
  test: TestReleasingLeaseWaitsForItsWritesAndForTheStore
- rule: a release that fails is tried again
  file: fence/leases/release.go
  from: 'Retryable && !last'
  to: 'Retryable && last'
  package: fence/leases
  test: TestReleasingLeaseWaitsForItsWritesAndForTheStore
- rule: a write presents an ended lease
  file: fence/leases/table.go
  from: 'slices.Concat(m.past, m.current)'
  to: 'slices.Concat(m.current)'
  package: fence/leases
  test: TestManagerPresentsALostLeaseUntilTheNextOne
- rule: a lease only moves down its steps
  file: fence/leases/keeper.go
  from: 'l.phase = max(l.phase, to)'
  to: 'l.phase = to'
  package: fence/leases
  test: TestLeaseReleasedBeforeAnnouncementStaysReleased
- rule: a lease for writes is kept for the idle time
  file: fence/leases/pool.go
  from: ' + idle'
  to: ' + 0*idle'
  package: fence/leases
  test: TestPoolKeepsLeaseWhileInUse
- rule: the lease of a job is released when the job ends
  file: fence/leases/pool.go
  from: '!h.write && u.jobs == 0'
  to: 'false'
  package: fence/leases
  test: TestPoolReleasesTheLeaseOfAJobAtItsEnd
- rule: a write joins the lease of a job
  file: fence/leases/pool.go
  from: 'joins = young || hasJob'
  to: 'joins = young && !hasJob'
  package: fence/leases
  test: TestPoolGivesEachJobALeaseOfItsOwn
- rule: a release is given up when the TTL has passed
  file: fence/leases/release.go
  from: 'm.opts.Clock.Boot() >= end'
  to: 'm.opts.Clock.Boot() >= end+time.Hour'
  package: fence/leases
  test: TestReleasingLeaseExpiresWhileStoreIsDown
- rule: a lease is kept while a job and a write use it
  file: fence/leases/pool.go
  from: "u.jobs+u.writes > 0"
  to: "u.jobs-u.writes != 0"
  package: fence/leases
  test: TestPoolKeepsLeaseThatAJobAndAWriteUse
- rule: a message with a later lease of StarIntel does not share the earlier one
  file: fence/leases/pool.go
  from: "r.MessageLease.LeaseID != l.ref.LeaseID"
  to: "false"
  package: fence/leases
  test: TestPoolSharesAnAdoptedLeaseOnlyWithItsOwnMessages
- rule: a heartbeat gives the worker its whole time again
  file: fence/leases/liveness.go
  from: "x.heartbeat > 0 {\n\t\tx.due = b.clock.Boot() + x.heartbeat"
  to: "x.heartbeat > 0 {\n\t\tx.due = b.clock.Boot()"
  package: fence/leases
  test: TestLiveness
- rule: a write without a lease presents the latest lost one
  file: fence/leases/table.go
  from: 'l.admitSeq > one.admitSeq'
  to: 'l.admitSeq < one.admitSeq'
  package: fence/leases
  test: TestManagerPresentsTheLatestOfSeveralLostLeases
- rule: a saved lease ends with its longest life
  file: fence/leases/statefile.go
  from: "end := m.opts.Clock.Boot() + "
  to: "end := m.opts.Clock.Boot() - "
  package: fence/leases
  test: TestStateFileRecordsEndOfMaxLifetime
- rule: a copy of the state file that a reader has open is not changed
  file: fence/atomicfile/doublebuffer.go
  from: "!untouched || !keepReadersOut(fd)"
  to: "!untouched"
  package: fence/state
  test: TestReaderKeepsTheVersionThatItHasOpened
- rule: a copy of the state file that others have touched is written whole
  file: fence/atomicfile/doublebuffer.go
  from: 'os.SameFile(found, t.standby.file) && '
  to: ""
  package: fence/state
  test: TestFileIsRestoredAfterExternalChanges
- rule: both copies of the state file get each change
  file: fence/atomicfile/doublebuffer.go
  from: '{&t.live, &t.standby}'
  to: '{&t.standby}'
  package: fence/state
  test: TestFileHasEveryChange
- rule: the room in the state file grows with its lists
  file: fence/state/state.go
  from: 'minPadding+used/2'
  to: 'minPadding'
  package: fence/state
  test: TestJobWriteSizeIsIndependentOfOtherJobs
- rule: the state file says that a stale attempt was done again
  file: fence/jobs/stale.go
  from: "l.localRetry = retried\n\t\t\tl.t.file.changed(l)"
  to: 'l.localRetry = retried'
  package: fence/leases
  test: TestStateFileFollowsJobsAndTheirLeases
- rule: the release of a job's lease waits for the commit log
  file: fence/leases/release.go
  from: 'm.opts.DrainTimeout, m.opts.Deadline)'
  to: "0, m.opts.Deadline)"
  package: fence/leases
  test: TestReleaseOfAJobsLeaseWaitsForTheCommitLog
- rule: the first release of a job's lease leaves one with an open commit
  file: fence/leases/release.go
  from: 'm.tryRelease(m.ctx, l, releaseIfIdleOptions(l, outcomes), false)'
  to: 'm.tryRelease(m.ctx, l, perJobRelease(l), false)'
  package: fence/leases
  test: TestReleaseOfAJobsLeaseWaitsForTheCommitLog
- rule: a lease for writes that is never idle goes to a sidecar that waits
  file: fence/leases/contention.go
  from: 'return c.reported && c.drainFrom <= now && now < c.drainUntil'
  to: 'return false'
  package: fence/leases
  test: TestBusySidecarsAlternateOnLease
- rule: a sidecar leaves a contended lock to the waiters
  file: fence/leases/poolacquire.go
  from: 'if yield > 0 {'
  to: 'if yield < 0 {'
  package: fence/leases
  test: TestBusySidecarsAlternateOnLease
- rule: a long write does not keep other writes from its lease
  file: fence/leases/contention.go
  from: 'min(length, m.opts.Pool.Wait/4)'
  to: 'length + time.Hour'
  package: fence/leases
  test: TestLongWriteKeepsItsLeaseOpenToOtherWrites
