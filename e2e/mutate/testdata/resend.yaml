- rule: resend acknowledges a dead-lettered message only after its queue has confirmed the job.
  file: cmd/fencerider/internal/deadletters/sender.go
  from: 's.unconfirmed[s.conn.published] = j'
  to: 's.confirmed = append(s.confirmed, j)'
  package: cmd/fencerider/internal/deadletters
  test: TestResendRemovesOnlyTheMessagesThatAFullQueueConfirms
- rule: Jobs are resent one at a time to a queue that dead-letters the jobs that it refuses.
  file: cmd/fencerider/internal/deadletters/sender.go
  from: 'goesAlone := s.mayCopyRefused || '
  to: 'goesAlone := '
  package: cmd/fencerider/internal/deadletters
  test: TestResendDuplicatesOneJobAtMostIfAFullQueueDeadLettersRefusedJobs
- rule: A resent job keeps its routing key.
  file: cmd/fencerider/internal/deadletters/routing.go
  from: 'if slices.Equal(wanted.keys, []string{queue}) {'
  to: 'if true {'
  package: cmd/fencerider/internal/deadletters
  test: TestQueueNamedLikeTheRoutingKeyGetsNoCopy
- rule: A queue that is named like the routing key gets no copy of a resent job.
  file: cmd/fencerider/internal/deadletters/routing.go
  from: 'case key == "":'
  to: 'case true:'
  package: cmd/fencerider/internal/deadletters
  test: TestJobGetsTheQueuesNameIfItsKeyIsTakenAndNoExchangeNeedsIt
- rule: A job is resent through the resend exchange only if its workers may publish retries to it.
  file: cmd/fencerider/internal/deadletters/routing.go
  from: ' || !r.topology.suitsWorkers() {'
  to: ' {'
  package: cmd/fencerider/internal/deadletters
  test: TestWorkerWithoutPermissionForTheResendExchangeCanRetry
- rule: A job is resent without its key if the queue's name routes it to the dead-letter queue.
  file: cmd/fencerider/internal/setup/rabbitmq/route.go
  from: 'r.key = cmp.Or(r.key, &key)'
  to: 'r.key = cmp.Or(r.key, nil)'
  package: cmd/fencerider/internal/deadletters
  test: TestJobGetsTheQueuesNameIfItsKeyIsTakenAndNoExchangeNeedsIt
- rule: An unfiltered resend waits for a scan.
  file: cmd/fencerider/internal/deadletters/lock.go
  from: 'if err != nil || !r.isLocked {'
  to: 'if true {'
  package: cmd/fencerider/internal/deadletters
  test: TestUnfilteredResendWaitsForAScan
- rule: A message that arrives during a scan stays behind the others.
  file: cmd/fencerider/internal/deadletters/amqpscan.go
  from: 'prefetch, priority := window, int64(lowPriority)'
  to: 'prefetch, priority := window, int64(1)'
  package: cmd/fencerider/internal/deadletters
  test: TestScanSurvivesSecondOperatorNewMessageAndCtrlC
- rule: A scan does not keep all bodies in memory.
  file: cmd/fencerider/internal/deadletters/amqpscan.go
  from: 'return b.acceptsAny && fits || '
  to: 'return b.acceptsAny || '
  package: cmd/fencerider/internal/deadletters
  test: TestScanOfALargeQueueKeepsFewBodiesInMemory
- rule: A job is not resent through an exchange that also delivers it to another queue.
  file: cmd/fencerider/internal/setup/rabbitmq/onlyqueue.go
  from: 'case b.DestinationType == "queue" && b.Destination != queue:'
  to: 'case false:'
  package: cmd/fencerider/internal/setup/rabbitmq
  test: TestReachesOnlyIsFalseWhenUncertain
- rule: A resent job names its first exchange only if a retry through that exchange reaches its queue.
  file: cmd/fencerider/internal/deadletters/routing.go
  from: 'if wanted.isRepeatable && r.topology.reachesQueue(wanted.exchange, a.key) {'
  to: 'if wanted.isRepeatable {'
  package: cmd/fencerider/internal/deadletters
  test: TestResentJobNamesItsFirstExchangeWhileARetryWouldReachTheQueue
