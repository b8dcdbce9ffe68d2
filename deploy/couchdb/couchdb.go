// Package couchdb embeds our CouchDB validation function, for use by `fencerider setup`.
package couchdb

import _ "embed" // for go:embed

// Writers is the content of writers.js, a CouchDB validation function that allows writes only from
// users with the sidecar role or the worker role.
//
//go:embed writers.js
var Writers string
