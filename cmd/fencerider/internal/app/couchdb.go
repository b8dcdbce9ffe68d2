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

// The registry and the audit log each use a separate pool of CouchDB connections. These are the
// pool sizes.
const (
	registryConnections = 32
	auditConnections    = 2
)

var errNoCouchDB = usage.Errorf("%sCOUCHDB_URL is not set", config.Prefix)

// withPassword returns the configured URL with the separately configured password inserted, if
// there is one. It returns nil if the URL isn't set.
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

// CouchDB returns a new client for the CouchDB server that stores the workers' documents.
func (p *Parts) CouchDB() (client.Couch, error) { return p.couchAt(p.couchURL(), 0) }

// Guard returns a [couch.Guard], which installs the guard (a validation function that makes CouchDB
// check stamps) in databases.
func (p *Parts) Guard() (*couch.Guard, error) {
	server, err := p.CouchDB()
	if err != nil {
		return nil, err
	}
	return couch.NewGuard(server), nil
}

// CouchAt is like [Parts.CouchDB], but connects to u, a worker's own CouchDB URL.
func (p *Parts) CouchAt(u *url.URL) (client.Couch, error) { return p.couchAt(u, 0) }

// couchAt returns a CouchDB client for u that uses the configured CouchDB hosts and CA file. A
// maxConns of zero means that the number of connections is unlimited.
func (p *Parts) couchAt(u *url.URL, maxConns int) (client.Couch, error) {
	if u == nil {
		return client.Couch{}, errNoCouchDB
	}
	server, err := p.newCouch("CouchDB", certs.CouchDB, u, p.CouchDBCAFile, client.Options{Hosts: p.CouchDBHosts, MaxConns: maxConns})
	return server, cmp.Or(err, server.Validate())
}

// registryServer returns a client for the CouchDB server that hosts the registry. If no registry
// URL is set, this is the server that stores the workers' documents. The client's URL is nil if no
// registry is used.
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

// newCouch returns a CouchDB client that [Parts.Close] will close. name identifies the server in
// error messages.
func (p *Parts) newCouch(name string, holder certs.Holder, u *url.URL, caFile string, o client.Options) (client.Couch, error) {
	t, err := p.clientTLS(name, "", "", "", caFile)
	o.TLS, o.Lifetime = p.watchExpiry(holder, u, t), p.CouchDBLifetime
	server := p.couchLogins.Wrap(client.New(u, o))
	p.onClose(server.Close)
	return server, err
}
