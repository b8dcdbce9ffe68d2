// Package deploy holds files for running the binary: settings, users and roles for the
// lease store, CouchDB and RabbitMQ, container files, manifests and units, a dashboard
// and alerts, policies, example workers, the script that starts real services, and the
// demo. Its Go files are tests that these files fit the code, and examples. Only the
// packages helm, valkey, couchdb and rabbitmq are built into the binary.
package deploy
