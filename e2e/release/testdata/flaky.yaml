# The tests of releases that also fail with a released binary, by a race in the test or in its worker. After exactly this
# failure, `make test-released` runs such a test again, and says so in its report. One of its runs must pass.
#
#   test      the test, or TEST/SUBTEST
#   releases  the releases whose test has the race
#   says      a piece of its output, so that another failure of the same test does not run again
#   rate      how often it failed so, usually with its own binary: make test-released RELEASE=v0.4.0 RUN=TEST OWN=40
#   race      the cause
#   reruns    how often it may run again, if that is not twice

- test: TestAMQPClientCelery
  releases: [v0.1.0, v0.2.0, v0.3.0, v0.4.0]
  says: what was published is in the queue
  rate: 1 of 24 runs with v0.4.0
  race: >
    The test stops its Celery worker as soon as it has the result. Celery sends a late acknowledgement after the result,
    and drops it at a shutdown, so the task returns to the queue.

- test: TestWhatHasBegunIsFinishedAtTheEnd
  releases: [v0.1.0, v0.2.0, v0.3.0, v0.4.0]
  says: ": 0 confirmed, 0 there"
  rate: 1 of 64 runs with v0.4.0
  race: >
    The test signals the sidecar without waiting for a confirm. A sidecar that has accepted no message by then has none to finish.

- test: TestSuggestionDoesNoHarm
  releases: [v0.5.0]
  says: the target of the job's lease
  rate: 3 of 80 runs with v0.5.0 (seed 6, ten at a time)
  race: >
    The first run of a job revokes its own lease, and then notes the target. The test waits for any run of that job, and the
    second can end at another replica while the revocation still writes to the registry.

- test: TestMessageJustBehindItsAcknowledgement
  releases: [v0.5.0]
  says: "not in time: the sidecar asks the store"
  rate: 3 of 150 runs with v0.5.0 (ten at a time)
  race: >
    The test holds Valkey's replies, and waits for a further request. The client picks one of its connections at random, and
    sends nothing on one that still needs its handshake, or that waits for a reply and has never had two requests at once.

- test: TestMessageThatTheStoreHasForgottenArrives
  releases: [v0.2.0, v0.3.0, v0.4.0, v0.5.0, v0.6.0, v0.7.0, v0.8.0, v0.9.0, v0.10.0, v0.11.0]
  says: the connection to the broker was lost
  rate: 5 of 150 runs with v0.6.0
  race: >
    The link drops the request that contains "a2". The random name of the worker's presence queue can contain that text, too.

- test: TestMessagesOfBeforeARestartComeFirst
  releases: [v0.2.0, v0.3.0, v0.4.0]
  says: "arrived: a0/1 a0/1 a1/1 a2/1"
  rate: 1 of 60 runs with v0.7.0, under the test of v0.2.0; none of 100 with v0.2.0
  race: >
    The test kills the sidecar just after a confirm. If the store has not recorded that confirm yet, the successor repeats the message.

- test: TestExamplesRequeueAJobThatIsRefusedAfterSIGTERM/named_worker.js
  releases: [v0.14.0]
  says: "not within 1m0s: the job waits"
  rate: 7 of 40 runs with v0.14.0 (both workers together, on a busy machine)
  reruns: 8
  race: >
    That release's examples for amqplib reject a healthy job if its refusal and SIGTERM are pending together.

- test: TestExamplesRequeueAJobThatIsRefusedAfterSIGTERM/amqplib_worker.js
  releases: [v0.14.0]
  says: "not within 1m0s: the job waits"
  rate: 7 of 40 runs with v0.14.0 (both workers together, on a busy machine)
  reruns: 8
  race: >
    The same as above.

- test: TestShutdownOfTwoChannelsGivesUpNoJob
  releases: [v0.16.0, v0.17.0]
  says: no job has come
  rate: 1 of 40 runs with v0.17.0, on a busy machine
  race: >
    The worker waits for a cancel-ok between its requeue and its close. The sidecar delays that cancel by up to 0.1 s,
    so the 0.2 s in which the requeue is pending can pass.
