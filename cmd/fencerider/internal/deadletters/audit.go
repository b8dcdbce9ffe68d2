package deadletters

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/proxy/audit"
)

// auditTimeout limits how long a command waits for the audit events of one batch to be stored.
const auditTimeout = 10 * time.Second

// Audit writes an audit log event for each dead-lettered message that a command resends or deletes.
type Audit struct {
	// Open opens the audit log, and is called when the first change is recorded. It returns a nil
	// log if auditing is disabled, and a nil done if there is nothing to close.
	Open func() (log *audit.Log, done func(), err error)
	// User is the operator's RabbitMQ user name. It is empty if the command uses a temporary user.
	User         string
	VHost, Queue string

	log  *audit.Log
	done func()
	// decisionID is shared by all audit events of the command. It is empty until the first change
	// is recorded.
	decisionID string
	// err is the first error from opening or writing the audit log. After an error, no more events
	// are written, and missing counts the messages that weren't recorded.
	err     error
	missing int
}

// Record writes an audit event for each message, and is meant for [Scan.Record]. It can't be
// interrupted by a signal, because the messages have already been resent or deleted.
func (a *Audit) Record(verb Verb, messages []Message) {
	if a.decisionID == "" {
		a.decisionID = leaseclient.NewID("decision")
		a.log, a.done, a.err = a.Open()
	}
	if a.log != nil && a.err == nil {
		a.err = a.write(verb, messages)
	}
	if a.err != nil {
		a.missing += len(messages)
	}
}

// write records an audit event for each message. It waits only for the last event to be stored,
// which is enough because audit sinks write events in order.
func (a *Audit) write(verb Verb, messages []Message) error {
	last := len(messages) - 1
	for _, msg := range messages[:last] {
		a.log.Record(a.event(verb, msg))
	}
	ctx, cancel := context.WithTimeout(context.Background(), auditTimeout)
	defer cancel()
	return a.log.RecordDurably(ctx, a.event(verb, messages[last]))
}

func (a *Audit) event(verb Verb, msg Message) audit.Event {
	code := audit.CodeDeadLetterResent
	if verb == Drop {
		code = audit.CodeDeadLetterDropped
	}
	return audit.Event{
		EventType:      audit.TypeDeadLetter,
		Code:           code,
		DecisionID:     a.decisionID,
		PrincipalClass: audit.ClassOperator,
		PrincipalID:    a.User,
		JobID:          cmp.Or(msg.MessageID, msg.Digest),
		BackendHealth:  audit.BackendNotAsked,
		Reason:         fmt.Sprintf("%s of the queue %s in %s", msg.label(), a.Queue, a.VHost),
	}
}

// Close closes the audit log. If any event couldn't be written, the error says how many changes may
// be missing from the log.
func (a *Audit) Close() error {
	if a.done != nil {
		a.done()
	}
	if a.err == nil {
		return nil
	}
	return fmt.Errorf("the last %d of these changes may be missing from the audit log, so save this output as a record: %w",
		a.missing, a.err)
}
