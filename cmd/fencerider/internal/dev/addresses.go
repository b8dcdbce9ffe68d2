package dev

import (
	"net/http"
	"net/url"

	"github.com/starintel/fencerider/proxy/api"
)

// AddressesPath is the path of the control socket that serves [Addresses].
const AddressesPath = "/dev/addresses"

// Addresses are the URLs of a run's servers with the worker's logins, or empty for a server that the run does not use.
// Commands in another terminal ask the run for them, so no password is written to disk.
type Addresses struct {
	CouchDB string `json:"couchdb"`
	AMQP    string `json:"amqp"`
}

// ServeAddresses returns the handler of [AddressesPath]. Each URL may be nil.
func ServeAddresses(couchDB, amqp *url.URL) http.HandlerFunc {
	var a Addresses
	if couchDB != nil {
		a.CouchDB = couchDB.String()
	}
	if amqp != nil {
		a.AMQP = amqp.String()
	}
	return func(w http.ResponseWriter, _ *http.Request) { api.Respond(w, http.StatusOK, a) }
}
