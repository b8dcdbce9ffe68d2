package starintel

import (
	"context"
	"errors"
	"slices"
)

// These are the steps of creating or updating a document, in order: store it with a pending event,
// publish the event, and mark the event as published.
const (
	Store   Step = "store"
	Publish Step = "publish"
	Mark    Step = "mark"
)

// operation says whether a message creates or replaces its document. The value is also the second
// word in the routing key of the resulting event.
type operation string

const (
	create  operation = "new"
	replace operation = "updated"
)

var errWrongOperation = errors.New("a new document exists with other content, or an updated one is missing")

// Ingest creates a document from m, and publishes an event that announces the new document.
func (s *Server) Ingest(ctx context.Context, m Message) error { return s.mutate(ctx, create, m) }

// Update replaces an existing document with m, and publishes an event that announces the update.
func (s *Server) Update(ctx context.Context, m Message) error { return s.mutate(ctx, replace, m) }

// mutate stores m in its document along with a pending event, and then publishes that event. If m
// is a redelivery, mutate skips the steps that are already done.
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

// entryOf returns the index of the given event in the document's outbox, or -1 if the event isn't
// there.
func (d Document) entryOf(event string) int {
	return slices.IndexFunc(d.Outbox, func(e Entry) bool { return e.Event == event })
}

// sendEvent publishes the outbox event e and marks it as published in its document. It does nothing
// if e is already marked.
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
		// The event can be missing from the outbox only if another write has wrongly overwritten
		// the document. The test's final checks report that case.
		i := doc.entryOf(e.Event)
		if i < 0 || doc.Outbox[i].Published {
			return false, nil
		}
		doc.Outbox[i].Published = true
		return true, s.Before(Mark, m.ID)
	})
	return err
}
