package client

import (
	"io"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// serve returns a client of a server below the path /base, with a login.
func serve(t *testing.T, h http.HandlerFunc) Couch {
	t.Helper()
	srv := httptest.NewServer(h)
	t.Cleanup(srv.Close)
	c := New(&url.URL{Scheme: "http", Host: srv.Listener.Addr().String(), Path: "/base/", User: url.UserPassword("u", "p")}, Options{})
	t.Cleanup(c.Close)
	return c
}

func TestKivikRequestHasPathCredentialsAndLength(t *testing.T) {
	c := serve(t, func(w http.ResponseWriter, r *http.Request) {
		assert.Equal(t, "/base/a%2Fb%2Bc/d%2Fe", r.RequestURI, "the path")
		assert.Equal(t, "Basic dTpw", r.Header.Get("Authorization"), "the login")
		assert.Positive(t, r.ContentLength, "the length of the body")
		_, _ = io.WriteString(w, `{"id":"d/e","rev":"1-a"}`)
	})
	rev, err := c.Kivik(MaxShortResponse).DB("a/b+c").Put(t.Context(), "d/e", map[string]int{"n": 1})
	require.NoError(t, err)
	assert.Equal(t, "1-a", rev, "the revision")
}

func TestWriteThatIsRedirectedToAReadFails(t *testing.T) {
	for status, kept := range map[int]bool{http.StatusMovedPermanently: false, http.StatusTemporaryRedirect: true} {
		c := serve(t, func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path != "/moved" {
				http.Redirect(w, r, "/moved", status)
				return
			}
			_, _ = io.WriteString(w, `[{"id":"doc","rev":"1-a"}]`)
		})
		_, err := c.Kivik(MaxShortResponse).DB("db").BulkDocs(t.Context(), []any{map[string]int{"n": 1}})
		assert.Equal(t, kept, err == nil, "whether a write succeeds after the status %d: %v", status, err)
	}
}

func TestDatabaseWithAColonGetsTheServersRefusal(t *testing.T) {
	c := serve(t, func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/base/" {
			w.WriteHeader(http.StatusNotFound)
		}
		_, _ = io.WriteString(w, `{}`)
	})
	for _, name := range []string{"results:prod", "my_db:prod", "127.0.0.1:5984"} {
		_, err := c.Kivik(MaxShortResponse).DB(name).Stats(t.Context())
		status, _ := StatusAndReason(err)
		assert.Equal(t, http.StatusNotFound, status, "the status for the database %s: %v", name, err)
	}
}

// redirector redirects the first request to its URL, and notes the login of the next one.
type redirector struct{ to, login string }

// RoundTrip implements [http.RoundTripper].
func (s *redirector) RoundTrip(r *http.Request) (*http.Response, error) {
	w := httptest.NewRecorder()
	if r.Response == nil {
		http.Redirect(w, r, s.to, http.StatusTemporaryRedirect)
	} else {
		s.login = r.Header.Get("Authorization")
		_, _ = io.WriteString(w, `{}`)
	}
	answer := w.Result()
	answer.Request = r
	return answer, nil
}

func TestLoginFollowsARedirectOnlyToTheSameHostAndNeverOutOfTLS(t *testing.T) {
	for _, c := range []struct {
		scheme, to string
		follows    bool
	}{
		{"https", "https://db:6984/moved", true},
		{"http", "http://db/moved", true},
		{"http", "https://db/moved", true},
		{"https", "http://db/moved", false},
		{"https", "https://other/moved", false},
	} {
		server := &redirector{to: c.to}
		couch := Couch{URL: &url.URL{Scheme: c.scheme, Host: "db", User: url.UserPassword("u", "p")}, Transport: server}
		_, err := couch.Kivik(MaxShortResponse).Version(t.Context())
		require.NoError(t, err, "a redirect to %s", c.to)
		assert.Equal(t, c.follows, server.login != "", "whether the login goes from %s to %s", c.scheme, c.to)
	}
}

func TestOversizedResponseFails(t *testing.T) {
	c := serve(t, func(w http.ResponseWriter, _ *http.Request) {
		_, _ = io.WriteString(w, `{"version":"`+strings.Repeat("3", 100)+`"}`)
	})
	_, err := c.Kivik(200).Version(t.Context())
	require.NoError(t, err, "an answer within the bound")
	_, err = c.Kivik(100).Version(t.Context())
	require.ErrorIs(t, err, io.ErrUnexpectedEOF, "an answer beyond the bound")
}

func TestPingAndTryLoginInterpretTheStatus(t *testing.T) {
	for _, tc := range []struct {
		status      int
		reason      string
		up, refused bool
	}{
		{http.StatusOK, "", true, false},
		{http.StatusNotFound, "", true, false},
		{http.StatusUnauthorized, "Name or password is incorrect.", true, true},
		{http.StatusForbidden, LockedOut, true, true},
		{http.StatusForbidden, "a proxy has blocked this", true, false},
		{http.StatusBadGateway, "", false, false},
	} {
		c := serve(t, func(w http.ResponseWriter, r *http.Request) {
			_, _, login := r.BasicAuth()
			assert.Equal(t, r.URL.Path == "/base/_session", login, "whether %s has a login", r.URL.Path)
			w.Header().Set("Content-Type", "application/json")
			w.WriteHeader(tc.status)
			_, _ = io.WriteString(w, `{"reason":"`+tc.reason+`"}`)
		})
		assert.Equal(t, tc.up, c.Ping(t.Context()) == nil, "whether a server is up that answers %d", tc.status)
		refused, err := c.TryLogin(t.Context())
		assert.Equal(t, tc.reason == LockedOut, err != nil, "the error for %q: %v", tc.reason, err)
		assert.Equal(t, tc.refused, refused, "whether %d %q refuses the login", tc.status, tc.reason)
	}
}
