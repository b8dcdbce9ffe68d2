- rule: a renewal extends the holder's own record of its lease
  file: leaseclient/valkeystore/lease.go
  from: 's.held.extend(lease.LeaseID, a.localExpiry(lease), s.opts.Clock.Boot())'
  to: ""
  package: leaseclient/valkeystore
  test: TestJobThatOutlastsItsTTLKeepsItsLeaseAcrossARestart
- rule: shared - the successors of a revoked lease are registered
  file: leaseclient/valkeystore/scripts/invalidate.lua
  from: "share_lock(m, lease.expires_at)"
  to: ""
  package: leaseclient/valkeystore
  test: TestRevivedRevokedLeaseCannotWriteAfterItsSuccessor
- rule: a lock is reclaimed with its whole history
  file: leaseclient/valkeystore/scripts/lib/idle.lua
  from: "lock('fence'), lock('hist'),"
  to: "lock('fence'),"
  package: leaseclient/valkeystore
  test: TestLockWhoseLeaseHasExpiredIsReclaimed
- rule: a registry with an older reservation leads to the next epoch
  file: fence/recovery/recover.go
  from: "if known < st.Ceiling {"
  to: "if known == 0 && st.Ceiling > 0 {"
  package: fence/recovery
  test: TestRecoveryStaysAboveTheTokensOfJobs
- rule: the pause after a failover starts in all shards at once
  file: leaseclient/valkeystore/history.go
  from: 's.recordServerInOtherShards(ctx, c.op, l, shard)'
  to: ""
  package: leaseclient/valkeystore
  test: TestPauseAfterAFailoverIsOneForAllShards
