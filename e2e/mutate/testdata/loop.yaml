- rule: a refused message is not sent
  file: rabbit/admission.go
  from: "return session.Denied, nil, adm.err"
  to: 'return session.Admitted, p.Unstamped(), nil'
  package: rabbit
  test: TestModel
- rule: the broker hears an answer to its close
  file: rabbit/brokerframes.go
  from: "l.sendUrgent(d.ToBroker)"
  to: ""
  package: rabbit
  test: TestModel
- rule: no message follows the end of its channel
  file: rabbit/outbox.go
  from: "case !p.Send:"
  to: "case !p.Send && out.publish == nil:"
  package: rabbit
  test: TestModel
- rule: a channel is closed after its messages are confirmed
  file: rabbit/channels.go
  from: 'awaitsConfirms: ch != nil'
  to: 'awaitsConfirms: false'
  package: rabbit
  test: TestModel
- rule: no message overtakes another one
  file: rabbit/outbox.go
  from: "\tn := 0\n"
  to: "\tn := 0\nif q := o.queue; len(q) > 1 && q[0].publish != nil && q[1].publish != nil { q[0], q[1] = q[1], q[0] }\n"
  package: rabbit
  test: TestModel
- rule: messages that end with their channel are settled
  file: rabbit/brokerframes.go
  from: "len(all) > 0"
  to: "len(all) > 1"
  package: rabbit
  test: TestModel
- rule: an acknowledgement is confirmed only when it was written
  file: rabbit/outbox.go
  from: "err == nil && m.EndsWithWrite()"
  to: "m.EndsWithWrite()"
  package: rabbit
  test: TestModel
- rule: a number is opened again after the broker has closed its channel
  file: rabbit/channels.go
  from: '== session.OpenNew'
  to: '!= session.OpenInvalid'
  package: rabbit
  test: TestModel
- rule: a transaction is sent whole
  file: rabbit/tx.go
  from: "range send {"
  to: "range send[len(send)/3:] {"
  package: rabbit
  test: TestModel
- rule: a dropped transaction releases its leases
  file: rabbit/loop.go
  from: "l.session.DropTransactions()"
  to: ""
  package: rabbit
  test: TestModel
- rule: the broker gets rejects and credit
  file: rabbit/loop.go
  from: "l.outbox.add(framesFor(f.Channel, f.Bytes))"
  to: "_ = f"
  package: rabbit
  test: TestModel
- rule: the presence queue stays while a message is on its way
  file: rabbit/loop.go
  from: " && l.session.Idle()"
  to: ""
  package: rabbit
  test: TestModel
- rule: no message is accepted during an alarm
  file: rabbit/begin.go
  from: "l.awaitUnblocked()\n\tb.retriesBegin"
  to: 'b.retriesBegin'
  package: rabbit
  test: TestModel
- rule: the writer checks the clock once more
  file: rabbit/brokerwriter.go
  from: "if pastGrace &&"
  to: "if false && pastGrace &&"
  package: rabbit
  test: TestOneLateMessageStopsTheWrite
