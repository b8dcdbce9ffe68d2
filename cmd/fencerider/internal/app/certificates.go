package app

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net/url"
	"os"
	"slices"
	"sync/atomic"
	"time"

	"github.com/starintel/fencerider/cmd/fencerider/internal/usage"
	"github.com/starintel/fencerider/proxy/certs"
	"github.com/starintel/fencerider/proxy/control"
)

// certificate loads a certificate and its private key into a TLS configuration, and registers them
// for reloading. It fails if other users can access the private key. It returns nil if certFile is
// empty.
func (p *Parts) certificate(of string, holder certs.Holder, certFile, keyFile string) (*tls.Config, error) {
	if certFile == "" {
		return nil, nil
	}
	first, err := readCertificate(of, certFile, keyFile)
	if err != nil {
		return nil, err
	}
	var now atomic.Pointer[tls.Certificate]
	use := func(c *tls.Certificate) (changed bool) {
		before := now.Swap(c)
		p.certs.Record(holder, c.Leaf)
		return before == nil || !slices.EqualFunc(before.Certificate, c.Certificate, bytes.Equal)
	}
	use(first)
	p.files = append(p.files, reloadable{"certificate of " + of, func(control.ReloadOptions) (activate, error) {
		next, err := readCertificate(of, certFile, keyFile)
		if err != nil {
			return nil, err
		}
		if err := checkReplacement(now.Load().Leaf, next.Leaf, time.Now()); err != nil {
			return nil, err
		}
		return func() (bool, []string) { return use(next), nil }, nil
	}})
	return &tls.Config{
		MinVersion:           tls.VersionTLS12,
		GetCertificate:       func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return now.Load(), nil },
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return now.Load(), nil },
	}, nil
}

// checkReplacement returns an error if a reload would replace a valid certificate with one that is
// expired or not yet valid.
func checkReplacement(now, next *x509.Certificate, at time.Time) error {
	valid := func(c *x509.Certificate) bool { return !at.Before(c.NotBefore) && !at.After(c.NotAfter) }
	switch {
	case valid(next) || !valid(now):
		return nil
	case at.After(next.NotAfter):
		return fmt.Errorf("the new certificate expired on %s; keeping the current certificate, which is valid until %s",
			next.NotAfter.Format(time.DateOnly), now.NotAfter.Format(time.DateOnly))
	}
	return fmt.Errorf("the new certificate is not valid before %s; keeping the current certificate", next.NotBefore.Format(time.DateTime))
}

func readCertificate(of, certFile, keyFile string) (*tls.Certificate, error) {
	fi, err := os.Stat(keyFile)
	if err == nil && fi.Mode().Perm()&0o037 != 0 {
		// Group read permission is allowed, because container secrets are mounted with it.
		err = fmt.Errorf("file mode is %04o, want 0600, 0400 or 0440: other users can access it", fi.Mode().Perm())
	}
	if err != nil {
		return nil, usage.Errorf("cannot use the private key of %s: %w", of, err)
	}
	cert, err := tls.LoadX509KeyPair(certFile, keyFile)
	if err != nil {
		return nil, usage.Errorf("read the certificate of %s: %w", of, err)
	}
	return &cert, nil
}

// clientTLS returns the TLS configuration for connecting to a server, or nil if neither a client
// certificate nor a CA file is set. The CA file is read only once, at startup, so operators must
// add a new CA to it before the servers switch certificates.
func (p *Parts) clientTLS(server string, holder certs.Holder, certFile, keyFile, caFile string) (*tls.Config, error) {
	t, err := p.certificate("the sidecar at "+server, holder, certFile, keyFile)
	if err != nil || caFile == "" {
		return t, err
	}
	if t == nil {
		t = &tls.Config{MinVersion: tls.VersionTLS12}
	}
	t.RootCAs, err = LoadCAPool(server, caFile)
	return t, err
}

// watchExpiry returns a TLS configuration that records when the server's certificate expires. For a URL without TLS it returns t.
func (p *Parts) watchExpiry(h certs.Holder, u *url.URL, t *tls.Config) *tls.Config {
	if u == nil {
		return t
	}
	switch u.Scheme {
	case "https", "amqps", "valkeys", "rediss":
		return p.certs.ClientConfig(h, t)
	}
	return t
}

// LoadCAPool reads a PEM file of CA certificates. of names the server in error messages.
func LoadCAPool(of, file string) (*x509.CertPool, error) {
	pem, err := os.ReadFile(file)
	if err != nil {
		return nil, usage.Errorf("read the CA certificates of %s: %w", of, err)
	}
	pool := x509.NewCertPool()
	if !pool.AppendCertsFromPEM(pem) {
		return nil, usage.Errorf("CA file %s contains no PEM certificate", file)
	}
	return pool, nil
}

// listenerCertificates loads the certificates that the sidecar's CouchDB and AMQP listeners present
// to workers.
func (p *Parts) listenerCertificates() (couch, amqp *tls.Config, err error) {
	couch, err = p.certificate("workers' way to CouchDB", certs.CouchListener, p.CouchListenCert, p.CouchListenKey)
	if err == nil {
		amqp, err = p.certificate("workers' way to RabbitMQ", certs.AMQPListener, p.AMQPListenCert, p.AMQPListenKey)
	}
	return couch, amqp, err
}

// apiCertificate loads the server certificate of the lease API listener.
func (p *Parts) apiCertificate() (*tls.Config, error) {
	return p.certificate("the lease API", certs.API, p.APICertFile, p.APIKeyFile)
}
