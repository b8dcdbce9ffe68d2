- rule: A filter takes no message that was dead-lettered in another queue.
  file: cmd/fencerider/internal/deadletters/selection.go
  from: 'case !s.owns(msg):'
  to: 'case false:'
  package: cmd/fencerider/internal/deadletters
  test: TestFilterSkipsMessagesOfOtherQueues
- rule: In the user's own queue, a filter takes no message that does not say where it was dead-lettered.
  file: cmd/fencerider/internal/deadletters/selection.go
  from: 's.deadQueue() == rabbitmq.DeadQueue(s.Queue)'
  to: 'rabbitmq.DeadQueue(s.Queue) != ""'
  package: cmd/fencerider/internal/deadletters
  test: TestFilterSkipsMessagesOfOtherQueues
- rule: A message belongs to the queue of its latest failure, and not to a queue for delays.
  file: cmd/fencerider/internal/deadletters/message.go
  from: 'if i < 0 || all[0].queue == queue {'
  to: 'if true {'
  package: cmd/fencerider/internal/deadletters
  test: TestFilterSkipsMessagesOfOtherQueues
- rule: With --dead-queue, an id names no message of another queue.
  file: cmd/fencerider/internal/deadletters/selection.go
  from: 'case s.DeadQueue != "" && s.isForeign(msg):'
  to: 'case false:'
  package: cmd/fencerider/internal/deadletters
  test: TestIDSelectsForeignMessageOnlyWithoutDeadQueueFlag
- rule: An id that fits different messages changes nothing.
  file: cmd/fencerider/internal/deadletters/selection.go
  from: 'return msg.Name != own[0].Name'
  to: 'return false'
  package: cmd/fencerider/internal/deadletters
  test: TestUnknownOrAmbiguousIDChangesNothing
- rule: Two names of one message send it once.
  file: cmd/fencerider/internal/deadletters/selection.go
  from: 'return slices.Compact(chosen), nil'
  to: 'return chosen, nil'
  package: cmd/fencerider/internal/deadletters
  test: TestIDsSelectOneMessageEachInQueueOrder
- rule: A message must fit all filters.
  file: cmd/fencerider/internal/deadletters/selection.go
  from: 'max(f.matchTime(msg), f.matchError(msg))'
  to: 'min(f.matchTime(msg), f.matchError(msg))'
  package: cmd/fencerider/internal/deadletters
  test: TestFilterSelectsMessagesMatchingAllFields
- rule: The time of a message that was dead-lettered again is in doubt.
  file: cmd/fencerider/internal/deadletters/selection.go
  from: 'case msg.deadLetteredAgain && ('
  to: 'case false && ('
  package: cmd/fencerider/internal/deadletters
  test: TestFilterSkipsAndCountsUncertainMessage
- rule: No error selects a message that has only expired.
  file: cmd/fencerider/internal/deadletters/selection.go
  from: 'msg.LatestFailure == "" || msg.expiredOrOverflowed'
  to: 'msg.LatestFailure == ""'
  package: cmd/fencerider/internal/deadletters
  test: TestFilterSkipsAndCountsUncertainMessage
- rule: A Celery task that has expired stays a message.
  file: cmd/fencerider/internal/deadletters/scan.go
  from: 't.verb == Resend && msg.IsExpired'
  to: 'false'
  package: cmd/fencerider/internal/deadletters
  test: TestExpiredTaskStaysUntilItIsDropped
- rule: A dry run changes no message.
  file: cmd/fencerider/internal/deadletters/scan.go
  from: "t.recordApplied(chosen)\n\t\treturn nil"
  to: "t.recordApplied(chosen)\n\t\treturn chosen"
  package: cmd/fencerider/internal/deadletters
  test: TestDryRunChangesAndAuditsNothing
- rule: A name that messages of different jobs share finds no failure.
  file: cmd/fencerider/internal/deadletters/failures.go
  from: 'isOneKey && !isShared[name]'
  to: 'isOneKey'
  package: cmd/fencerider/internal/deadletters
  test: TestMessageShowsNoFailureOfAnotherJob
- rule: A message shows no failure of another job with its id.
  file: cmd/fencerider/internal/deadletters/failures.go
  from: 'return msg.expiredOrOverflowed || msg.deadLetteredOnce && msg.Digest != "" && r.Digest != ""'
  to: 'return false'
  package: cmd/fencerider/internal/deadletters
  test: TestMessageShowsNoFailureOfAnotherJob
- rule: A scan passes another's lock only while messages wait untouched.
  file: cmd/fencerider/internal/deadletters/lock.go
  from: 'r.ready == 0 || r.ready < t.ready'
  to: 'r.ready < t.ready'
  package: cmd/fencerider/internal/deadletters
  test: TestScanSuspectsCrashOnlyWhileMessagesStayUnconsumed
- rule: A scan with a login refuses the lowest delivery limit that may apply.
  file: cmd/fencerider/internal/setup/rabbitmq/queuestate.go
  from: 'slices.Concat(s.users.values(key), s.operators.values(key))'
  to: 's.users.values(key)'
  package: cmd/fencerider/internal/setup/rabbitmq
  test: TestRequeuesNeedHighDeliveryLimitWhicheverPolicyApplies
- rule: A policy that RabbitMQ skips hides no other.
  file: cmd/fencerider/internal/setup/rabbitmq/effectivepolicy.go
  from: 'return o.Keys[key] != nil })'
  to: 'return false })'
  package: cmd/fencerider/internal/setup/rabbitmq
  test: TestCheckPassesOnlyIfRejectedJobIsDeadLettered
- rule: The command cancel accepts no binding that a rejected job may miss.
  file: cmd/fencerider/internal/setup/rabbitmq/route.go
  from: 'isKept = isKept || each'
  to: 'isKept = isKept || each || some'
  package: cmd/fencerider/internal/setup/rabbitmq
  test: TestRouteMustLeadEachJobToItsDeadQueueAlone
- rule: An empty filter does not mean all messages.
  file: cmd/fencerider/internal/cli/deadletters_selection.go
  from: 'case cmd.Flags().Changed(filterFlags[i]) && '
  to: 'case false && '
  package: cmd/fencerider/internal/cli
  test: TestEmptyOrAmbiguousSelectionIsAUsageError
