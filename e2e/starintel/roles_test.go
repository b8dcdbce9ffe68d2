package starintel

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"net"
	"net/http"
	"net/url"
	"os"
	"strings"
	"time"

	"github.com/rabbitmq/amqp091-go"
	"github.com/valkey-io/valkey-go"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// roleVariable has a [role] as JSON.
const roleVariable = "STARINTEL_ROLE"

// The steps of a target in the server, in their order, and those of its scan in an actor.
const (
	schedule Step = "schedule"
	accept   Step = "accept"
	dispatch Step = "dispatch"
	record   Step = "record"
	report   Step = "report"
	complete Step = "complete"
)

// The queues that the servers and the actors consume.
const (
	ingestQueue  = "documents.ingest"
	targetsQueue = "documents.targets"
	actorQueue   = "bbp.nmap"
)

const (
	actorName = "nmap"
	// findingPrefix begins the id of a document that has only one result, so that no later one can hide its loss.
	findingPrefix = "finding:"
	// timerEvery is how often a server dispatches a target that nobody holds, under a lease of targetTTL.
	timerEvery = time.Second
	targetTTL  = 5 * time.Second
	// scanTime is how long the tool of an actor runs.
	scanTime = 200 * time.Millisecond
)

var targets = []string{"alpha", "beta", "gamma"}

// role tells a process what it is.
type role struct {
	Names
	Name string
	// Director is the URL at which the test hears of each step. Valkey is the address of StarIntel's lease service.
	Director, Valkey string
	// Logins are those of the world, since a worker logs in itself.
	CouchLogin, AMQPLogin string
}

// target is the message of a target, on its way to the server and to an actor.
type target struct {
	ID   string `json:"_id"`
	Data struct {
		Actor string `json:"actor"`
	} `json:"data"`
	Extensions struct {
		LeaseID string `json:"target_lease_id,omitempty"`
		Token   int64  `json:"target_fencing_token,omitempty"`
	} `json:"extensions"`
}

func identityOf(target string) leaseclient.Identity {
	return leaseclient.Identity{
		TenantID: "tenant-main", ProgramID: "program-a", TargetNamespace: "starintel-target", TargetID: target, ActorName: actorName,
		WorkflowName: leaseclient.DefaultComponent, OperationClass: leaseclient.DefaultComponent,
	}
}

func documentOf(target string) string   { return "host:" + target }
func acceptanceOf(target string) string { return "target-acceptance:" + target }

// play runs a server or an actor, and returns why it has ended.
func play(text string) error {
	var r role
	if err := json.Unmarshal([]byte(text), &r); err != nil {
		return err
	}
	log.SetPrefix(r.Name + " ")
	if strings.HasPrefix(r.Name, "actor") {
		log.Print("the consumer is lost: ", r.act())
		time.Sleep(time.Hour) // the actor lives on without a consumer until it is restarted
		return errors.New("nobody has restarted the actor")
	}
	return r.serve(context.Background())
}

// sidecarURL returns an address that the sidecar has given to its worker, with a login.
func sidecarURL(variable, login string) string {
	u, err := url.Parse(os.Getenv(variable))
	if err != nil {
		log.Fatal(err)
	}
	return u.Scheme + "://" + login + "@" + u.Host
}

// before asks the director.
func (r role) before(step Step, subject string) error {
	res, err := http.PostForm(r.Director, url.Values{"who": {r.Name}, "step": {string(step)}, "subject": {subject}})
	if err != nil {
		return err
	}
	if _ = res.Body.Close(); res.StatusCode != http.StatusOK {
		return fmt.Errorf("the step %s has failed", step)
	}
	return nil
}

// scheduler is the part of the server that accepts and dispatches targets.
type scheduler struct {
	*Server
	leases leasetest.StarIntel
}

// serve runs a server until it loses a consumer.
func (r role) serve(ctx context.Context) error {
	client, err := valkey.NewClient(valkey.ClientOption{
		InitAddress: []string{r.Valkey}, DisableCache: true, ForceSingleClient: true, DisableRetry: true, Dialer: net.Dialer{Timeout: time.Minute},
	})
	if err != nil {
		return err
	}
	s := scheduler{
		Server: &Server{
			Names: r.Names, CouchDB: sidecarURL("COUCHDB_URL", r.CouchLogin), AMQP: sidecarURL("AMQP_URL", r.AMQPLogin),
			HTTP: http.DefaultClient, Before: r.before,
		},
		leases: leasetest.StarIntel{Client: client, Prefix: leasetest.StarIntelPrefix},
	}
	ended := make(chan error)
	go func() { ended <- s.Consume(ctx, ingestQueue, s.Ingest) }()
	go func() { ended <- s.Consume(ctx, targetsQueue, s.receive) }()
	for _, id := range targets {
		go s.timer(ctx, id)
	}
	return errors.Join(errors.New("a consumer is lost"), <-ended)
}

// receive handles the message of a new target.
func (s scheduler) receive(ctx context.Context, message []byte) error {
	var t target
	if err := json.Unmarshal(message, &t); err != nil {
		return err
	}
	return s.run(ctx, t.ID)
}

// timer dispatches a target again and again, outside of any delivery.
func (s scheduler) timer(ctx context.Context, id string) {
	for range time.Tick(timerEvery) {
		if s.Before(schedule, id) != nil {
			continue
		}
		if err := s.run(ctx, id); err != nil {
			log.Printf("timer of %s: %v", id, err)
		}
	}
}

// run accepts and dispatches a target under a new lease, unless somebody holds the target.
func (s scheduler) run(ctx context.Context, id string) error {
	lease, err := s.leases.Acquire(ctx, identityOf(id), "server", targetTTL)
	if errors.Is(err, leasetest.ErrHeld) {
		return nil
	}
	if err == nil {
		err = s.write(ctx, accept, lease)
	}
	if err == nil {
		err = s.Before(dispatch, id+" "+lease.LeaseID)
	}
	if err != nil {
		return err
	}
	t := target{ID: id}
	t.Data.Actor, t.Extensions.LeaseID, t.Extensions.Token = actorName, lease.LeaseID, lease.Token
	message, _ := json.Marshal(t) // strings and numbers always encode
	if err := s.Announce("documents.target.dispatch."+actorName, message); err != nil {
		return err
	}
	return s.write(ctx, record, lease)
}

// write stores the acceptance or the state of a target over whatever is there.
func (s scheduler) write(ctx context.Context, step Step, lease *leasetest.StarIntelLease) error {
	id := lease.Identity.TargetID
	if err := s.Before(step, id+" "+lease.LeaseID); err != nil {
		return err
	}
	doc, err := Load[Acceptance](ctx, s.Server, acceptanceOf(id))
	if err != nil {
		return err
	}
	doc.Target, doc.Actor, doc.LeaseID, doc.Token = id, actorName, lease.LeaseID, lease.Token
	doc.Writes = append(doc.Writes, Act{step, lease.LeaseID})
	return Save(ctx, s.Server, acceptanceOf(id), doc)
}

// act runs an actor until it loses its consumer.
func (r role) act() error {
	conn, err := amqp091.Dial(sidecarURL("AMQP_URL", r.AMQPLogin))
	if err != nil {
		return err
	}
	ch, err := conn.Channel()
	if err != nil {
		return err
	}
	if err := errors.Join(ch.Confirm(false), ch.Qos(1, 0, false)); err != nil {
		return err
	}
	jobs, err := ch.Consume(r.Queue(actorQueue), "", false, false, false, false, nil)
	if err != nil {
		return err
	}
	for d := range jobs {
		if failure := r.scan(ch, d.Body); failure != nil {
			log.Print("a scan has failed: ", failure)
			err = d.Nack(false, true)
		} else {
			err = d.Ack(false)
		}
	}
	return err
}

// scan publishes two results: one for the document that each scan of the target replaces, and one for a new document.
func (r role) scan(ch *amqp091.Channel, message []byte) error {
	var t target
	if err := json.Unmarshal(message, &t); err != nil {
		return err
	}
	time.Sleep(scanTime) // the actor's work
	for _, id := range []string{documentOf(t.ID), findingPrefix + rand.Text()} {
		if err := r.report(ch, t.ID, id); err != nil {
			return err
		}
	}
	return r.before(complete, t.ID)
}

// report publishes a result, and waits for its confirm.
func (r role) report(ch *amqp091.Channel, target, document string) error {
	if err := r.before(report, target); err != nil {
		return err
	}
	result := Result{ID: document, Event: rand.Text()}
	result.Extensions.Server.Target = target
	body, _ := json.Marshal(result) // strings always encode
	confirm, err := ch.PublishWithDeferredConfirm(r.Exchange(), "documents.ingest.host", true, false,
		amqp091.Publishing{MessageId: result.Event, DeliveryMode: amqp091.Persistent, Body: body})
	if err == nil && !confirm.Wait() {
		err = errors.New("the result is not confirmed")
	}
	return err
}
