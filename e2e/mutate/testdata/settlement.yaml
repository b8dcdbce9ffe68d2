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
  file: rabbit/effector.go
  from: " || s.e.drains.over(entry)"
  to: ""
  package: rabbit
  test: TestSettlementWaitsForAnEarlierConnectionWithinItsBound
- rule: the wait counts only while RabbitMQ takes messages
  file: rabbit/effector.go
  from: "e.drains.interrupt(entry.LockKey)"
  to: ""
  package: rabbit
  test: TestSettlementWaitsForAnEarlierConnectionWithinItsBound
- rule: a connection without a presence queue is waited for
  file: rabbit/publisher.go
  from: "queue == noPresence"
  to: "false"
  package: rabbit
  test: TestSettlementWaitsForAnEarlierConnectionWithinItsBound
- rule: a later message has a wait of its own
  file: rabbit/drain.go
  from: "e.AcceptedAt <= w.covers && time"
  to: "time"
  package: rabbit
  test: TestDrainCoversWhatWasAcceptedBeforeItsStart
- rule: one message is accepted on an unproved right
  file: rabbit/rights.go
  from: "adm.right == \"\" ||"
  to: "true ||"
  package: rabbit
  test: TestUnprovedRightHasOneMessageWhichSettlementSetsAside
- rule: settlement respects the right of an idempotent message
  file: rabbit/effector.go
  from: "notes{right: right}"
  to: "notes{right: right[:0]}"
  package: rabbit
  test: TestUnprovedRightHasOneMessageWhichSettlementSetsAside
- rule: a frozen node of CouchDB is left
  file: fence/nodes/transport.go
  from: "len(t.opts.Hosts) > 1"
  to: "false"
  package: fence/nodes
  test: TestTransportLeavesOnlyASilentNode
