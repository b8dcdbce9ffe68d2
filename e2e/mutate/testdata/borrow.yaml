- rule: a borrower does not become the adopter
  file: leaseclient/valkeystore/starintel.go
  from: "given(!r.Borrow, s.adopter)"
  to: "s.adopter"
  package: e2e/sim
  test: TestWritesUnderBorrowedLeases
- rule: a borrower writes beside the adopter
  file: leaseclient/valkeystore/scripts/adopt_starintel.lua
  from: "if not borrows and redis.pcall"
  to: "if redis.pcall"
  package: e2e/sim
  test: TestWritesUnderBorrowedLeases
- rule: a borrowed lease has one adopter
  file: leaseclient/valkeystore/scripts/adopt_starintel.lua
  from: "if not borrows and only_borrowed(lease) then"
  to: "if not borrows then"
  package: e2e/sim
  test: TestWritesUnderBorrowedLeases
- rule: a borrowed lease is not adopted after a restart
  file: leaseclient/valkeystore/scripts/adopt_starintel.lua
  from: "    if may_have_rival then\n"
  to: "    if false then\n"
  package: e2e/sim
  test: TestBorrowedLeaseWhenStoreLosesItsAdopter
- rule: a borrowed lease that cannot be adopted makes room for its replacement
  file: leaseclient/valkeystore/scripts/adopt_starintel.lua
  from: "corruption = lapse(lease, fence, true)"
  to: ""
  package: e2e/sim
  test: TestBorrowedLeaseLastsFromRestartUntilActorAdoptsIt
- rule: a restart costs no borrower its lease
  file: leaseclient/valkeystore/scripts/adopt_starintel.lua
  from: "not borrows and r.acquired_at"
  to: "r.acquired_at"
  package: e2e/sim
  test: TestBorrowedLeaseLastsFromRestartUntilActorAdoptsIt
- rule: a borrowed lease follows the renewals of StarIntel
  file: leaseclient/valkeystore/scripts/lib/joint.lua
  from: "if r then follow_there(r) end"
  to: ""
  package: e2e/sim
  test: TestBorrowedLeaseEndsWithStarIntelsAfterRenewals
- rule: a lease with a silent adopter is not extended
  file: leaseclient/valkeystore/scripts/lib/joint.lua
  from: " or not only_borrowed(r) then"
  to: " then"
  package: e2e/sim
  test: TestBorrowedLeaseEndsWithItsSilentAdopter
- rule: a borrowed lease is not extended beyond the expiry of StarIntel
  file: leaseclient/valkeystore/scripts/lib/joint.lua
  from: "r.ttl_ms, f.expires_at, "
  to: "r.ttl_ms, "
  package: leaseclient/valkeystore
  test: TestBorrowedLeaseLastsNoLongerThanStarIntels
- rule: the commit under a borrowed lease checks the record of StarIntel
  file: leaseclient/valkeystore/scripts/lib/joint.lua
  from: "if not state then return false, corruption end"
  to: "if not state or only_borrowed(r) then return false, corruption end"
  package: e2e/sim
  test: TestWritesUnderBorrowedLeases
- rule: an extended lease ends with the record of StarIntel
  file: leaseclient/valkeystore/scripts/lib/joint.lua
  from: "  note_there(r.lease_id, f.expires_at)\n"
  to: ""
  package: e2e/sim
  test: TestBorrowedLeaseEndsWithStarIntelsAfterRenewals
- rule: a borrower gets no token that another lease has written with
  file: leaseclient/valkeystore/scripts/adopt_starintel.lua
  from: "if r.fencing_token <= counter then"
  to: "if r.fencing_token <= counter and not borrows then"
  package: e2e/sim
  test: TestTokenThatStarIntelRepeatsIsNotBorrowed
- rule: a stored document lends its lease to no write
  file: fence/policy/borrow.go
  from: "w.Doc = w.Sent"
  to: ""
  package: fence/policy
  test: TestStoredDocumentNamesNoLease
- rule: rows of one target borrow their own leases
  file: couch/bulkleases.go
  from: ", row.write.decision.MessageLease)"
  to: ")"
  package: e2e
  test: TestWriteWithLeaseIDPassesOnlyWhileLeaseIsCurrent
- rule: a message without a confirm waits for the lease that it borrows
  file: rabbit/decide.go
  from: 'l.shouldRetryBorrow(commands[i], adm)'
  to: "false"
  package: e2e
  test: TestMessagesWithoutConfirmsWaitForTheLeaseThatTheyBorrow
- rule: a header gives a write no other lease than its body names
  file: fence/pool.go
  from: "\tif d.Borrows() {\n"
  to: "\tif false {\n"
  package: fence
  test: TestHeaderCannotOverrideLeaseInBody
- rule: a borrowed lease is never optional
  file: fence/pool.go
  from: ' || d.Borrows() || RestrictionOf'
  to: ' || RestrictionOf'
  package: fence
  test: TestBorrowedLeaseIsNeverOptional
- rule: reclaimed unshared locks refuse no lease of StarIntel
  file: leaseclient/valkeystore/scripts/adopt_starintel.lua
  from: "sharable_top(m)"
  to: "RECLAIMED"
  package: leaseclient/valkeystore
  test: TestFirstLeaseOfStarIntelIsAdoptedAfterUnsharedLocksWereReclaimed
- rule: a reclaimed lock that StarIntel could share refuses its old tokens
  file: leaseclient/valkeystore/scripts/lib/idle.lua
  from: "if not unshared then"
  to: "if false then"
  package: leaseclient/valkeystore
  test: TestTokenOfAReclaimedLockIsNotAdoptedAgainWithUnsharedLocks
- rule: the grant of an unshared lock spares a lock that StarIntel could share
  file: leaseclient/valkeystore/scripts/lib/idle.lua
  from: "fence and spares_sharable and"
  to: "false and"
  package: leaseclient/valkeystore
  test: TestFirstLeaseOfStarIntelIsAdoptedAfterJobsWithoutThePrefix
- rule: spared locks have a bound
  file: leaseclient/valkeystore/scripts/lib/idle.lua
  from: " and excess <= tonumber(most)"
  to: ""
  package: leaseclient/valkeystore
  test: TestUnreclaimedLocksAtMostDoubleTheIdleLimit
- rule: the fast path spares such a lock, too
  file: leaseclient/valkeystore/scripts/fast/acquire.lua
  from: "assert(is_unshared(its_identity) or not is_unshared(IDENTITY))"
  to: ""
  package: leaseclient/valkeystore
  test: TestFirstLeaseOfStarIntelIsAdoptedAfterJobsWithoutThePrefix
- rule: the fast path hides no reclaimed lock from StarIntel's adopters
  file: leaseclient/valkeystore/scripts/fast/acquire.lua
  from: "assert(not sharable)"
  to: ""
  package: leaseclient/valkeystore
  test: TestTokenOfAReclaimedLockIsNotAdoptedAgainWithUnsharedLocks
