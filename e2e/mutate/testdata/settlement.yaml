- rule: a settler that fails gives its claim up
  file: fence/settle.go
  from: "s.unclaim()\n\t\ts.pause"
  to: "s.pause"
  package: fence
  test: TestSettlerWithoutItsServerLetsAnotherOneSettle
- rule: a full quarantine refuses new writes
  file: leaseclient/valkeystore/scripts/begin.lua
  from: ">= tonumber(max_aside)"
  to: "> tonumber(max_aside)"
  package: fence
  test: TestFullQuarantineRefusesNewCommitsAndDropsNone
- rule: the wait for an earlier connection is bounded
  file: rabbit/settle/replayer.go
  from: ' || s.replayer.drains.elapsed(entry)'
  to: ""
  package: rabbit/settle
  test: TestSettlementWaitsForAnEarlierConnectionWithinItsBound
- rule: the wait counts only while RabbitMQ takes messages
  file: rabbit/settle/replayer.go
  from: 'e.drains.reset(entry.LockKey)'
  to: ""
  package: rabbit/settle
  test: TestSettlementWaitsForAnEarlierConnectionWithinItsBound
- rule: a connection without a presence queue is waited for
  file: rabbit/settle/queues.go
  from: "queue == NoPresence"
  to: "false"
  package: rabbit/settle
  test: TestSettlementWaitsForAnEarlierConnectionWithinItsBound
- rule: a later message has a wait of its own
  file: rabbit/settle/drain.go
  from: "e.AcceptedAt <= w.covers && time"
  to: "time"
  package: rabbit/settle
  test: TestDrainCoversWhatWasAcceptedBeforeItsStart
- rule: one message is accepted on an unproved right
  file: rabbit/decide.go
  from: "l.awaitBroker(l.session.Idle)"
  to: ""
  package: rabbit
  test: TestMessageWithUnverifiedPermissionIsQuarantined
- rule: settlement respects the right of an idempotent message
  file: rabbit/settle/replayer.go
  from: 'Metadata{Permission: permission}'
  to: 'Metadata{Permission: permission[:0]}'
  package: rabbit
  test: TestMessageWithUnverifiedPermissionIsQuarantined
- rule: a frozen node of CouchDB is left
  file: couch/client/transport.go
  from: "len(t.opts.Hosts) > 1"
  to: "false"
  package: couch/client
  test: TestTransportFailsOverOnlyFromAnUnresponsiveNode
- rule: one transaction is accepted on an unproved right
  file: rabbit/tx.go
  from: "l.awaitPermission()"
  to: ""
  package: rabbit
  test: TestUnverifiedPermissionAllowsOneTransaction
