package app

import (
	"cmp"
	"crypto/tls"

	"github.com/starintel/fencerider/proxy/certs"
)

// ServerTLS has the sidecar's TLS configurations, for commands that log in as another user. Each is nil without settings.
type ServerTLS struct{ Valkey, CouchDB, Registry, AMQP *tls.Config }

// ServerTLS reads the certificates that the settings name.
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
