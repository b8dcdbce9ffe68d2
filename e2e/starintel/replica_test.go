package starintel

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"net"
	"net/http"
	"net/http/cookiejar"
	"os"
)

// The steps of a server's start: begin, and then one of the others.
const (
	begin   Step = "begin"
	serving Step = "serving"
	giveUp  Step = "give up"
)

var (
	updateQueue  = Queue{"documents.update", DocumentsExchange, "documents.update.#"}
	targetsQueue = Queue{"documents.targets", DocumentsExchange, "documents.new.target.#"}
	eventsQueue  = Queue{"events", eventsExchange, "event.#"}
)

// designs stand for the design documents of the main database. They have only the views that a start reads.
var designs = []design{
	{ID: "_design/authorization"},
	{ID: "_design/outbox", Views: map[string]view{
		"pending": {`function (doc) { if ((doc.outbox || []).some(function (e) { return !e.published; })) emit(doc._id); }`},
	}},
	{ID: "_design/targets", Views: map[string]view{
		"by_actor": {`function (doc) { if (doc.dtype === "target") emit(doc.data.actor); }`},
	}},
}

func (n Names) eventsDatabase() string { return "starintel-event-source-" + n.Database }
func (n Names) authDatabase() string   { return "starintel-gserver-auth-" + n.Database }

// replica is the process of a server.
type replica struct {
	scheduler
	// couchDB is the root of CouchDB.
	couchDB Database
	login   login
	// lost gets the error of each consumer that ends.
	lost chan error
}

// serve runs a server until it loses a consumer. Like the real one, it reports no error if its start fails.
func (r role) serve(ctx context.Context) error {
	cookies, err := cookiejar.New(nil)
	if err != nil {
		return err
	}
	p := &replica{login: r.CouchLogin, lost: make(chan error)}
	p.couchDB = Database{URL: "http://" + net.JoinHostPort(os.Getenv("COUCHDB_HOST"), r.CouchPort), HTTP: &http.Client{Jar: cookies}}
	p.Server = &Server{
		Names: r.Names, DB: p.database(r.Database), Prefetch: r.Prefetch, Before: r.before,
		AMQP: "amqp://" + r.AMQPLogin + "@" + net.JoinHostPort(os.Getenv("RABBITMQ_ADDRESS"), r.AMQPPort),
	}
	if err := r.before(begin, ""); err != nil {
		return err
	}
	go p.runTimer()
	if err := p.start(ctx); err != nil {
		log.Print("the start has failed: ", err)
		return r.before(giveUp, err.Error())
	}
	if err := r.before(serving, ""); err != nil {
		return err
	}
	return fmt.Errorf("a consumer is lost: %w", <-p.lost)
}

func (p *replica) database(name string) Database {
	return Database{URL: p.couchDB.URL + "/" + name, HTTP: p.couchDB.HTTP}
}

func (p *replica) start(ctx context.Context) error {
	err := errors.Join(
		p.prepare(ctx, p.DB, designs...),
		p.prepare(ctx, p.database(p.eventsDatabase())),
		p.prepare(ctx, p.database(p.authDatabase()), design{ID: "_design/auth"}),
		p.connectAPI(),
		p.logIn(ctx),
	)
	if err != nil {
		return err
	}
	if err := p.recoverTargets(ctx); err != nil {
		return err
	}
	p.consume(ctx, 4, IngestQueue, p.Ingest)
	p.consume(ctx, 4, updateQueue, p.Update)
	p.consume(ctx, 4, targetsQueue, p.receive)
	if err := p.recoverEvents(ctx); err != nil {
		return err
	}
	p.consume(ctx, 2, eventsQueue, p.logEvent)
	return nil
}

// logIn gets the cookie of the later requests.
func (p *replica) logIn(ctx context.Context) error {
	body, err := json.Marshal(p.login)
	if err == nil {
		_, err = p.couchDB.request(ctx, http.MethodPost, "/_session", body)
	}
	return err
}

// prepare creates a database if it is missing, and writes its design documents again.
func (p *replica) prepare(ctx context.Context, db Database, designs ...design) error {
	if err := p.logIn(ctx); err != nil {
		return err
	}
	_, err := db.request(ctx, http.MethodGet, "", nil)
	if errors.Is(err, errNotFound) {
		_, err = db.request(ctx, http.MethodPut, "?q=1&n=1&partitioned=false", nil)
	}
	for _, d := range designs {
		_, failure := change(ctx, db, d.ID, func(doc *design) (bool, error) {
			doc.ID, doc.Views = d.ID, d.Views
			return true, nil
		})
		err = errors.Join(err, failure)
	}
	return err
}

// connectAPI opens the connection on which the real server's HTTP API publishes. It stays idle until the process exits.
func (p *replica) connectAPI() error {
	ch, _, err := p.connect()
	if err != nil {
		return err
	}
	return p.declareExchange(ch, DocumentsExchange)
}

func (p *replica) consume(ctx context.Context, consumers int, q Queue, handle Handler) {
	for range consumers {
		go func() { p.lost <- p.Consume(ctx, q, handle) }()
	}
}

// eachOf visits the documents of a view, up to the first error.
func (p *replica) eachOf(ctx context.Context, view string, limit int, visit func(Document) error) error {
	path := fmt.Sprintf("/_design/%s?limit=%d&skip=0&descending=false&include_docs=true&reduce=false&update=true", view, limit)
	body, err := p.DB.request(ctx, http.MethodGet, path, nil)
	if err != nil {
		return err
	}
	var answer struct{ Rows []struct{ Doc Document } }
	if err := json.Unmarshal(body, &answer); err != nil {
		return err
	}
	for _, row := range answer.Rows {
		if err := visit(row.Doc); err != nil {
			return fmt.Errorf("recover %s: %w", row.Doc.ID, err)
		}
	}
	return nil
}

func (p *replica) recoverTargets(ctx context.Context) error {
	return p.eachOf(ctx, "targets/_view/by_actor", 50, func(doc Document) error { return p.schedule(ctx, doc.Message) })
}

func (p *replica) recoverEvents(ctx context.Context) error {
	return p.eachOf(ctx, "outbox/_view/pending", 10_000, func(doc Document) error {
		for _, e := range doc.Outbox {
			if err := p.sendEvent(ctx, doc.Message, e); err != nil {
				return err
			}
		}
		return nil
	})
}

// logEvent stores a line of an actor's log, unless it is there.
func (p *replica) logEvent(ctx context.Context, m Message) error {
	db := p.database(p.eventsDatabase())
	if _, err := db.request(ctx, http.MethodHead, "/"+m.ID, nil); !errors.Is(err, errNotFound) {
		return err
	}
	return write(ctx, db, Document{Message: m})
}
