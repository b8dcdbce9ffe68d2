package starintel

import (
	"context"
	"errors"
	"slices"
)

// The steps of an ingestion or an update, in their order.
const (
	Store   Step = "store"
	Publish Step = "publish"
	Mark    Step = "mark"
)

// operation is what a message does to its document, and the second word of its event's routing key.
type operation string

const (
	create  operation = "new"
	replace operation = "updated"
)

var errWrongOperation = errors.New("a new document exists with other content, or an updated one is missing")

// Ingest creates a document, and announces it.
func (s *Server) Ingest(ctx context.Context, m Message) error { return s.mutate(ctx, create, m) }

// Update replaces a whole document, and announces that.
func (s *Server) Update(ctx context.Context, m Message) error { return s.mutate(ctx, replace, m) }

// mutate stores a message with a pending event, and sends that event. A repeated message does only what is left.
func (s *Server) mutate(ctx context.Context, op operation, m Message) error {
	doc, err := change(ctx, s.DB, m.ID, func(doc *Document) (bool, error) {
		if doc.entryOf(m.Event) >= 0 {
			return false, nil
		}
		if exists := doc.Rev != ""; exists != (op == replace) {
			return false, errWrongOperation
		}
		doc.Message = m
		doc.Outbox = append(doc.Outbox, Entry{Event: m.Event, RoutingKey: "documents." + string(op) + "." + m.Type})
		return true, s.Before(Store, m.ID)
	})
	if err != nil {
		return err
	}
	return s.sendEvent(ctx, m, doc.Outbox[doc.entryOf(m.Event)])
}

// entryOf returns the index of an event in the outbox, or -1.
func (d Document) entryOf(event string) int {
	return slices.IndexFunc(d.Outbox, func(e Entry) bool { return e.Event == event })
}

// sendEvent publishes an event of a document if it is pending, and marks it as published.
func (s *Server) sendEvent(ctx context.Context, m Message, e Entry) error {
	if e.Published {
		return nil
	}
	if err := s.Before(Publish, m.ID); err != nil {
		return err
	}
	m.Extensions.EventID = e.Event
	if err := s.announce(e.RoutingKey, m); err != nil {
		return err
	}
	_, err := change(ctx, s.DB, m.ID, func(doc *Document) (bool, error) {
		// The outbox lacks the event only if another write has wrongly replaced the document. The verdicts find that.
		i := doc.entryOf(e.Event)
		if i < 0 || doc.Outbox[i].Published {
			return false, nil
		}
		doc.Outbox[i].Published = true
		return true, s.Before(Mark, m.ID)
	})
	return err
}
