package starintel

import (
	"context"
	"encoding/json"
	"slices"
)

// The steps of an ingestion, in their order.
const (
	Store   Step = "store"
	Publish Step = "publish"
	Mark    Step = "mark"
)

// Ingest stores a result with a pending event, publishes that event, and marks it. A repeated message does only what is left.
func (s *Server) Ingest(ctx context.Context, message []byte) error {
	var result Result
	if err := json.Unmarshal(message, &result); err != nil {
		return err
	}
	doc, err := Load[Document](ctx, s, result.ID)
	if err != nil {
		return err
	}
	switch i := doc.entryOf(result); {
	case i < 0:
		doc.Result, doc.Outbox = result, append(doc.Outbox, Entry{Event: result.Event})
		if err := s.save(ctx, Store, doc); err != nil {
			return err
		}
	case doc.Outbox[i].Published:
		return nil
	}
	if err := s.publish(result); err != nil {
		return err
	}
	return s.mark(ctx, result)
}

// entryOf returns the index of a result's event in the outbox, or -1.
func (d Document) entryOf(r Result) int {
	return slices.IndexFunc(d.Outbox, func(e Entry) bool { return e.Event == r.Event })
}

func (s *Server) save(ctx context.Context, step Step, doc Document) error {
	if err := s.Before(step, doc.ID); err != nil {
		return err
	}
	return Save(ctx, s, doc.ID, doc)
}

func (s *Server) publish(result Result) error {
	event, err := json.Marshal(Document{Result: result})
	if err == nil {
		err = s.Before(Publish, result.ID)
	}
	if err != nil {
		return err
	}
	return s.Announce("documents.new.host", event)
}

func (s *Server) mark(ctx context.Context, result Result) error {
	doc, err := Load[Document](ctx, s, result.ID)
	if err != nil {
		return err
	}
	// The outbox lacks the event only if another write has wrongly replaced the document. The verdicts find that.
	if i := doc.entryOf(result); i >= 0 {
		doc.Outbox[i].Published = true
	}
	return s.save(ctx, Mark, doc)
}
