package app

import (
	"cmp"
	"net/url"

	"github.com/starintel/fencerider/cmd/fencerider/internal/usage"
	"github.com/starintel/fencerider/config"
	"github.com/starintel/fencerider/couch"
	"github.com/starintel/fencerider/couch/client"
	"github.com/starintel/fencerider/proxy/certs"
)

// The registry and the audit have their own connection pools, of these sizes.
const (
	registryConnections = 32
	auditConnections    = 2
)

var errNoCouchDB = usage.Errorf("%sCOUCHDB_URL is not set", config.Prefix)

// withPassword puts a password from a setting of its own into a URL. The result is nil for a URL that is not set.
func withPassword(setting config.URL, password config.Secret) *url.URL {
	u := setting.Get()
	if u == nil || password.Reveal() == "" {
		return u
	}
	out := *u
	out.User = url.UserPassword(u.User.Username(), password.Reveal())
	return &out
}

func (p *Parts) couchURL() *url.URL { return withPassword(p.CouchDBURL, p.CouchDBPassword) }

// CouchDB returns a new client of the CouchDB that has the documents.
func (p *Parts) CouchDB() (client.Couch, error) { return p.couchAt(p.couchURL(), 0) }

// Guard returns the installer of the guard in databases.
func (p *Parts) Guard() (*couch.Guard, error) {
	server, err := p.CouchDB()
	if err != nil {
		return nil, err
	}
	return couch.NewGuard(server), nil
}

// CouchAt is [Parts.CouchDB] for a worker's address.
func (p *Parts) CouchAt(u *url.URL) (client.Couch, error) { return p.couchAt(u, 0) }

// couchAt returns a client for a URL, with the nodes and the CA file that are set for CouchDB. A maxConns of zero means no
// limit.
func (p *Parts) couchAt(u *url.URL, maxConns int) (client.Couch, error) {
	if u == nil {
		return client.Couch{}, errNoCouchDB
	}
	server, err := p.newCouch("CouchDB", certs.CouchDB, u, p.CouchDBCAFile, client.Options{Hosts: p.CouchDBHosts, MaxConns: maxConns})
	return server, cmp.Or(err, server.Validate())
}

// registryServer returns the CouchDB of the registry: its own one, or that of the documents. The URL is nil without a registry.
func (p *Parts) registryServer() (client.Couch, error) {
	if p.Registry != "couchdb" {
		return client.Couch{}, nil
	}
	u := withPassword(p.RegistryURL, p.RegistryPassword)
	o := client.Options{MaxConns: registryConnections}
	if u == nil {
		u, o.Hosts = p.couchURL(), p.CouchDBHosts
	}
	return p.newCouch("the registry's CouchDB", certs.Registry, u, cmp.Or(p.RegistryCAFile, p.CouchDBCAFile), o)
}

// newCouch returns a client that is closed with the parts. name is the server's name in errors.
func (p *Parts) newCouch(name string, holder certs.Holder, u *url.URL, caFile string, o client.Options) (client.Couch, error) {
	t, err := p.clientTLS(name, "", "", "", caFile)
	o.TLS, o.Lifetime = p.watchExpiry(holder, u, t), p.CouchDBLifetime
	server := p.couchLogins.Wrap(client.New(u, o))
	p.onClose(server.Close)
	return server, err
}
