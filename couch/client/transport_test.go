package client

import (
	"bufio"
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient/socket"
)

// doRequest sends a request and returns the body of its answer.
func doRequest(t *testing.T, tr *Transport, method, url, body string) (string, error) {
	t.Helper()
	r, err := http.NewRequestWithContext(t.Context(), method, url, strings.NewReader(body))
	require.NoError(t, err)
	res, err := tr.RoundTrip(r)
	if err != nil {
		return "", err
	}
	defer func() { _ = res.Body.Close() }()
	b, err := io.ReadAll(res.Body)
	return string(b), err
}

// TestRequestsFollowADNSChange: the connection to the server of before is alive all the time.
func TestRequestsFollowADNSChange(t *testing.T) {
	server := func(name string) string {
		srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, name) }))
		t.Cleanup(srv.Close)
		return srv.Listener.Addr().String()
	}
	before, after := server("before"), server("after")
	tr := NewTransport(Options{Lifetime: time.Minute})
	t.Cleanup(tr.CloseIdleConnections)
	now := time.Unix(0, 0)
	tr.now = func() time.Time { return now }
	dial, at := tr.nodes.Connect, before
	tr.nodes.Connect = func(ctx context.Context, network, _ string) (net.Conn, error) { return dial(ctx, network, at) }
	for _, step := range []struct {
		at   string
		pass time.Duration
		want string
	}{{before, 0, "before"}, {after, 59 * time.Second, "before"}, {after, time.Second, "after"}, {after, time.Hour, "after"}} {
		at, now = step.at, now.Add(step.pass)
		if got, err := doRequest(t, tr, http.MethodGet, "http://couchdb.example/", ""); got != step.want || err != nil {
			t.Errorf("after %s: %q %v", now.Sub(time.Unix(0, 0)), got, err)
		}
	}
}

func TestUnsentRequestReturnsNotSentError(t *testing.T) {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	heard := make(chan error, 1)
	go func() {
		c, err := ln.Accept()
		if err == nil {
			// The whole request comes, and no answer.
			var r *http.Request
			if r, err = http.ReadRequest(bufio.NewReader(c)); err == nil {
				_, err = io.Copy(io.Discard, r.Body)
			}
			_ = c.Close()
		}
		heard <- err
	}()
	tr := NewTransport(Options{})
	t.Cleanup(tr.CloseIdleConnections)
	url := "http://" + ln.Addr().String()
	_, err = doRequest(t, tr, http.MethodPost, url, "{}")
	if _, notSent := errors.AsType[*NotSentError](err); err == nil || notSent {
		t.Errorf("a request that was heard: %v", err)
	}
	require.NoError(t, <-heard)
	_ = ln.Close()
	_, err = doRequest(t, tr, http.MethodPost, url, "{}")
	if _, notSent := errors.AsType[*NotSentError](err); !notSent {
		t.Errorf("nobody listens: %v", err)
	}
}

// TestErrorsDoNotQuoteTheResponse: errors go into logs, and answers hold documents.
func TestErrorsDoNotQuoteTheResponse(t *testing.T) {
	for _, answer := range []string{"secret", "HTTP/1.1 secret\r\n\r\n", "HTTP/1.1 200 OK\r\nsecret\r\n\r\n", "HTTP/1.1 200 OK\r\nContent-Length: secret\r\n\r\n"} {
		srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			c, _, err := http.NewResponseController(w).Hijack()
			if err != nil {
				t.Error(err)
				return
			}
			_, _ = io.WriteString(c, answer)
			_ = c.Close()
		}))
		tr := NewTransport(Options{})
		_, err := doRequest(t, tr, http.MethodGet, srv.URL, "")
		if assert.Error(t, err, "%q", answer) {
			assert.NotContains(t, err.Error(), "secret", "%q: %v", answer, err)
		}
		tr.CloseIdleConnections()
		srv.Close()
	}
}

// TestNoRequestStartsOnAStaleConnection holds what the kernel knows before the HTTP library does.
func TestNoRequestStartsOnAStaleConnection(t *testing.T) {
	for name, tc := range map[string]struct {
		does func(c net.Conn) error
		want error
	}{
		"open":                      {func(net.Conn) error { return nil }, nil},
		"closed":                    {net.Conn.Close, errStaleConn},
		"an answer to nothing came": {func(c net.Conn) error { _, err := io.WriteString(c, "HTTP/1.1 400 Bad Request\r\n"); return err }, errStaleConn},
	} {
		t.Run(name, func(t *testing.T) {
			ln, err := net.Listen("tcp", "127.0.0.1:0")
			require.NoError(t, err)
			defer func() { _ = ln.Close() }()
			conn, err := net.Dial("tcp", ln.Addr().String())
			require.NoError(t, err)
			defer func() { _ = conn.Close() }()
			peer, err := ln.Accept()
			require.NoError(t, err)
			defer func() { _ = peer.Close() }()
			require.NoError(t, tc.does(peer))
			if tc.want != nil {
				// The kernel needs a moment.
				for end := time.Now().Add(10 * time.Second); socket.Peek(conn) == socket.Quiet; runtime.Gosched() {
					if time.Now().After(end) {
						t.Fatal("nothing arrived")
					}
				}
			}
			c := &checkedConn{Conn: conn}
			c.beforeFirstWrite.Store(true)
			if _, err := c.Write([]byte("x")); !errors.Is(err, tc.want) {
				t.Errorf("%v, want %v", err, tc.want)
			}
		})
	}
}
