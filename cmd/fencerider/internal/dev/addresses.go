package dev

import (
	"net/http"
	"net/url"

	"github.com/starintel/fencerider/proxy/api"
)

// AddressesPath is the HTTP path on the control socket that returns [Addresses].
const AddressesPath = "/dev/addresses"

// Addresses holds the server URLs that a `fencerider dev` session uses, including the worker's
// credentials. A URL is empty if the session doesn't use that server. Commands in other terminals
// fetch the URLs from the running session, so that no password is written to disk.
type Addresses struct {
	CouchDB string `json:"couchdb"`
	AMQP    string `json:"amqp"`
}

// ServeAddresses returns the HTTP handler for [AddressesPath]. Either URL may be nil.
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
