package main

import (
	"cmp"
	"errors"
	"net/http"
	"net/url"
	"os"

	"github.com/go-kivik/kivik/v4"
	"github.com/go-kivik/kivik/v4/couchdb"
	"github.com/rabbitmq/amqp091-go"

	"github.com/starintel/fencerider/leaseclient/job"
)

// worker holds ordinary CouchDB and RabbitMQ clients that are connected to the sidecar.
type worker struct {
	db *kivik.DB
	ch *amqp091.Channel
}

func connect() (*worker, error) {
	u, err := url.Parse(os.Getenv("COUCHDB_URL"))
	if err != nil {
		return nil, err
	}
	user := cmp.Or(u.User, url.UserPassword(os.Getenv("COUCHDB_USER"), os.Getenv("COUCHDB_PASSWORD")))
	password, _ := user.Password()
	u.User = nil // with credentials in the URL, Kivik would use session authentication
	naming := couchdb.OptionHTTPClient(&http.Client{Transport: job.Transport{}})
	couch, wrong := kivik.New("couch", u.String(), naming, couchdb.BasicAuth(user.Username(), password))
	conn, err := amqp091.Dial(os.Getenv("AMQP_URL"))
	if err = errors.Join(wrong, err); err != nil {
		return nil, err
	}
	ch, err := conn.Channel()
	if err != nil {
		return nil, err
	}
	return &worker{couch.DB(cmp.Or(os.Getenv("WORKER_DATABASE"), "starintel")), ch}, ch.Confirm(false)
}
