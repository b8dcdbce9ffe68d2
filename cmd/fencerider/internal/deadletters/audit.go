package deadletters

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/proxy/audit"
)

// auditTimeout bounds the wait for the events of one window.
const auditTimeout = 10 * time.Second

// Audit writes an event for each letter that one command sends again or deletes.
type Audit struct {
	// Open is called at the first change. The log is nil if nothing keeps events, and done if there is nothing to close.
	Open func() (log *audit.Log, done func(), err error)
	// User is the operator's login at RabbitMQ. It is empty for a temporary user.
	User         string
	VHost, Queue string

	log  *audit.Log
	done func()
	// decisionID is empty before the first change.
	decisionID string
	// err is the first failure. The audit tries nothing after it, and counts the letters in missing.
	err     error
	missing int
}

// Record is [Scan.Record]. A signal does not stop it, since the letters have changed.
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

// write waits only for the last event. A sink writes the events in their order.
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

// Close closes the log. Its error says how many changes the audit may lack.
func (a *Audit) Close() error {
	if a.done != nil {
		a.done()
	}
	if a.err == nil {
		return nil
	}
	return fmt.Errorf("the audit may lack the last %d of these changes, so keep this output: %w", a.missing, a.err)
}
