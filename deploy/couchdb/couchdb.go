// Package couchdb gives the shipped validation function of CouchDB to `fencerider setup`.
package couchdb

import _ "embed" // for the function

// Writers is writers.js, which lets only the roles of sidecars and workers write.
//
//go:embed writers.js
var Writers string
