package starintel

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"net/http"
	"net/url"
	"os"
	"strings"
	"time"

	"github.com/rabbitmq/amqp091-go"
)

// roleVariable has a [role] as JSON.
const roleVariable = "STARINTEL_ROLE"

// The steps of a scan in an actor.
const (
	report   Step = "report"
	complete Step = "complete"
)

var actorQueue = Queue{"bbp.nmap", DocumentsExchange, "documents.target.dispatch.nmap"}

const (
	// hostPrefix begins the id of the document that each scan of a recurring target replaces.
	hostPrefix = "host:"
	// findingPrefix begins the id of a document that has only one result, so that no later one can hide its loss.
	findingPrefix = "finding:"
	// scanTime is how long the tool of an actor runs.
	scanTime = 200 * time.Millisecond
)

// role tells a process what it is.
type role struct {
	Names
	Name string
	// Director is the URL at which the test hears of each step.
	Director string
	// The other fields stand for the server's image, secrets and init file.
	CouchPort, AMQPPort string
	CouchLogin          login
	AMQPLogin           string
	Prefetch            int
}

// login is the body of a request for a session of CouchDB.
type login struct {
	User     string `json:"name"`
	Password string `json:"password"`
}

// runRole runs a server or an actor, and returns why it has ended.
func runRole(text string) error {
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

// act runs an actor until it loses its consumer.
func (r role) act() error {
	conn, err := amqp091.Dial(os.Getenv("AMQP_URL"))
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
	jobs, err := ch.Consume(r.Of(actorQueue.Name), "", false, false, false, false, nil)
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

// scan publishes a new document, and for a recurring target also an update.
func (r role) scan(ch *amqp091.Channel, message []byte) error {
	var target Message
	if err := json.Unmarshal(message, &target); err != nil {
		return err
	}
	time.Sleep(scanTime) // the actor's work
	err := r.report(ch, "documents.ingest.host", target.ID, findingPrefix+rand.Text())
	if err == nil && target.Data.Recurring {
		err = r.report(ch, "documents.update.host", target.ID, hostPrefix+target.ID)
	}
	if err != nil {
		return err
	}
	return r.before(complete, target.ID)
}

// report publishes a result, and waits for its confirm.
func (r role) report(ch *amqp091.Channel, routingKey, target, document string) error {
	if err := r.before(report, target); err != nil {
		return err
	}
	result := Message{ID: document, Type: "host", Event: rand.Text()}
	result.Extensions.Server.Target = target
	confirm, err := ch.PublishWithDeferredConfirm(r.Of(DocumentsExchange), routingKey, true, false, result.Publishing())
	if err == nil && !confirm.Wait() {
		err = errors.New("the result is not confirmed")
	}
	return err
}
