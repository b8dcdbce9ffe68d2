// Command worker is the test worker for the Go client library. It consumes jobs with amqp091, and
// writes documents with one shared Kivik client. See harness.Library for the job format and the
// commands that it accepts.
package main

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"net"
	"net/http"
	"net/url"
	"os"
	"os/signal"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/go-kivik/kivik/v4"
	"github.com/go-kivik/kivik/v4/couchdb"
	"github.com/rabbitmq/amqp091-go"

	"github.com/starintel/fencerider/leaseclient/job"
)

var queue = os.Getenv("WORKER_QUEUE")

func must[T any](v T, err error) T {
	if err != nil {
		log.Panic(err)
	}
	return v
}

func connect() (*amqp091.Channel, error) {
	conn, err := amqp091.Dial(os.Getenv("AMQP_URL"))
	if err != nil {
		return nil, err
	}
	ch, err := conn.Channel()
	if err != nil {
		return nil, err
	}
	return ch, errors.Join(ch.Confirm(false), ch.Qos(16, 0, false))
}

func write(ctx context.Context, db *kivik.DB, ch *amqp091.Channel, target, by string) int {
	document := map[string]string{"target": target, "by": by}
	_, _, err := db.CreateDoc(ctx, document)
	message := amqp091.Publishing{Body: must(json.Marshal(document)), Headers: job.Headers(ctx, nil)}
	must(ch.PublishWithDeferredConfirm("", queue, false, false, message)).Wait()
	return cmp.Or(kivik.HTTPStatus(err), http.StatusCreated)
}

func begin(own string, d amqp091.Delivery) (context.Context, func()) {
	switch {
	case os.Getenv("WORKER_PLAIN") != "":
		return context.Background(), func() {}
	case own != "":
		return job.LeaseContext(context.Background(), own)
	}
	return job.Context(context.Background(), d.Headers)
}

func work(db *kivik.DB, ch *amqp091.Channel, d amqp091.Delivery) {
	var body struct{ Target, Own, Director string }
	must(0, json.Unmarshal(d.Body, &body))
	by, _ := d.Headers["x-fencerider-job-token"].(string)
	by = cmp.Or(by, "0")
	ack := sync.OnceFunc(func() { _ = d.Ack(false) })
	defer ack()
	ctx, done := begin(body.Own, d)
	defer done()
	if ctx.Err() != nil {
		return
	}
	if body.Director == "" {
		write(ctx, db, ch, body.Target, by)
		return
	}

	director := must(net.Dial("tcp", "127.0.0.1:"+body.Director))
	defer director.Close()
	fmt.Fprintln(director, os.Getpid(), by)
	for lines := bufio.NewScanner(director); lines.Scan(); {
		switch command, target, _ := strings.Cut(lines.Text(), " "); command {
		case "wait":
			fmt.Fprintln(director, "waiting")
			<-ctx.Done()
		case "write":
			fmt.Fprintln(director, write(context.WithoutCancel(ctx), db, must(connect()), target, by))
			continue
		case "fail":
			job.ReportError(ctx, errors.New("out of stock: token=hunter2"))
			return
		case "ack":
			ack()
		case "close":
			must(0, errors.Join(ch.Cancel(d.ConsumerTag, false), ch.Close()))
			<-ctx.Done()
		}
		if errors.Is(context.Cause(ctx), job.ErrLeaseLost) {
			fmt.Fprintln(director, "cancelled")
		} else {
			fmt.Fprintln(director, "ok")
		}
	}
}

func main() {
	if os.Getenv("WORKER_STAYS") != "" {
		signal.Ignore(syscall.SIGTERM)
	}
	couch := must(url.Parse(os.Getenv("COUCHDB_URL")))
	password, _ := couch.User.Password()
	client := &http.Client{Transport: job.Transport{Base: &http.Transport{MaxIdleConnsPerHost: 16}}}
	server := must(kivik.New("couch", "http://"+couch.Host, couchdb.OptionHTTPClient(client), couchdb.BasicAuth(couch.User.Username(), password)))
	for db := server.DB(os.Getenv("WORKER_DATABASE")); ; time.Sleep(200 * time.Millisecond) {
		ch, err := connect()
		if err != nil {
			continue
		}
		jobs, err := ch.Consume(queue+"-jobs", "", false, false, false, false, nil)
		if err != nil {
			continue
		}
		for d := range jobs {
			go work(db, ch, d)
		}
	}
}
