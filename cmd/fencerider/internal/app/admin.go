package app

import (
	"cmp"
	"crypto/tls"

	"github.com/starintel/fencerider/proxy/certs"
)

// ServerTLS holds the sidecar's TLS configuration for each server, for use by commands that log in
// as a different user. A field is nil if no certificate or CA file is configured for that server.
type ServerTLS struct{ Valkey, CouchDB, Registry, AMQP *tls.Config }

// ServerTLS loads the configured certificates and returns the TLS configuration for each server.
func (p *Parts) ServerTLS() (ServerTLS, error) {
	valkey, valkeyErr := p.storeTLS()
	couch, couchErr := p.clientTLS("CouchDB", certs.CouchDB, "", "", p.CouchDBCAFile)
	registry, registryErr := p.clientTLS("the registry's CouchDB", certs.Registry, "", "", cmp.Or(p.RegistryCAFile, p.CouchDBCAFile))
	broker, brokerErr := p.broker()
	return ServerTLS{valkey, couch, registry, broker.tls}, cmp.Or(valkeyErr, couchErr, registryErr, brokerErr)
}

func (p *Parts) storeTLS() (*tls.Config, error) {
	return p.clientTLS("the lease store", certs.LeaseStoreClient, p.ValkeyCertFile, p.ValkeyKeyFile, p.ValkeyCAFile)
}
