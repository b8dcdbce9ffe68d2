// Package diagnose translates errors from Valkey, RabbitMQ and CouchDB into a cause and a remedy
// for operators. The `doctor`, `init` and `dev` commands and the sidecar's log all use it, so they
// give the same advice.
//
// A timeout or a connection reset doesn't reveal its cause. For such errors, [Server.Explain]
// probes the configured address with and without TLS, to find out which protocol the server speaks.
// Probes never send credentials.
//
// A [Problem] never contains a password, an address or text that came from the server.
package diagnose
