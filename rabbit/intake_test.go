package rabbit

import (
	"crypto/tls"
	"crypto/x509"
	"net/http/httptest"
	"testing"

	"github.com/rabbitmq/amqp091-go"
)

// TestIntakeKeepsATLSConnectionWhole: marks interrupt the reader, also inside a record.
func TestIntakeKeepsATLSConnectionWhole(t *testing.T) {
	t.Parallel()
	s, out := newResultSetup(t, slowly)
	web := httptest.NewTLSServer(nil) // for its certificate
	web.Close()
	ln, err := tls.Listen("tcp", "127.0.0.1:0", web.TLS)
	must(t, err)
	served := make(chan error, 1)
	go func() { served <- s.server.Serve(t.Context(), ln) }()
	t.Cleanup(func() { must(t, <-served) })
	via, roots := *brokerURL(t), x509.NewCertPool()
	via.Scheme, via.Host = "amqps", ln.Addr().String()
	roots.AddCert(web.Certificate())
	conn, err := amqp091.DialTLS(via.String(), &tls.Config{RootCAs: roots, MinVersion: tls.VersionTLS12})
	must(t, err)
	on, err := conn.Channel()
	must(t, err)
	s.jobs("x", "y", "z")
	_, msgs := s.consumer(1, false)
	for _, body := range []string{"0", "1", "2"} {
		finishes(t, gets(t, msgs, body), on, out, 10, 100_000)
	}
	s.arrive(out, 30)
	must(t, conn.Close())
}
