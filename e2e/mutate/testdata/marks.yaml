- rule: a message without a confirm is given up only together with its lease
  file: rabbit/unconfirmed.go
  from: "canBeSent && !l.opts.GiveUp(adm.ref)"
  to: "canBeSent && adm.ref.LeaseID == \"\""
  package: rabbit
  test: TestModel
- rule: a document waits for the messages of its lease
  file: rabbit/marks.go
  from: "return m.needs(ref) && c.mayUse(ref)"
  to: "return false"
  package: rabbit
  test: TestDocumentWaitsOnlyForTheMessagesOfItsLease
- rule: a document waits for messages that are not read
  file: rabbit/marks.go
  from: "(readsOn || c.intake.hasOmittedConfirms())"
  to: "readsOn"
  package: rabbit
  test: TestDocumentWaitsForMessagesThatAreNotRead
- rule: a worker with confirms waits for no message
  file: rabbit/marks.go
  from: "(readsOn || c.intake.hasOmittedConfirms())"
  to: "(readsOn || !readsOn)"
  package: rabbit
  test: TestDocumentOfAWorkerWithConfirmsWaitsForNoMessage
- rule: the gate refuses a lease that is given up
  file: fence/leases/poolgate.go
  from: "l.givenUp = true"
  to: ""
  package: fence/leases
  test: TestGateRefusesALeaseThatIsGivenUpAlthoughTheStoreAcceptsIt
