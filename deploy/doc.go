// Package deploy holds the files for deploying Fencerider: configuration, users and roles for
// Valkey, CouchDB and RabbitMQ; container files, Kubernetes manifests and systemd units; a
// dashboard and alerts; policies and example workers; the demo; and the script that starts real
// servers for the tests.
//
// Its Go files are examples, and tests that check these files against the code. Only the
// subpackages helm, valkey and couchdb are compiled into the binary.
package deploy
