// Package request parses and classifies HTTP requests to CouchDB. It handles the request target
// (the URL's path and query), the kind of operation, and revision IDs. All functions are pure.
//
// A URL is parsed the way CouchDB parses it and is then re-encoded in a canonical form, so CouchDB
// receives exactly the URL that was classified. [Classify] uses a table of known endpoints to
// determine whether a request can write. A request that isn't in the table is classified as
// [Unknown], never as a [Read].
package request
