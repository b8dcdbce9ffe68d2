package client

import (
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/couch/request"
)

const lockoutTime = 5 * time.Minute

// lockingServer has one user, whom it locks out while five wrong passwords are younger than lockoutTime.
type lockingServer struct {
	mu       sync.Mutex
	password string
	failures []time.Time
	// header is the header Server, and welcome is the response to a request without a login. A harmless server locks nobody out.
	header, welcome string
	harmless        bool
}

// RoundTrip implements [http.RoundTripper].
func (s *lockingServer) RoundTrip(r *http.Request) (*http.Response, error) {
	time.Sleep(time.Millisecond) // in virtual time, so that requests overlap
	s.mu.Lock()
	defer s.mu.Unlock()
	_, password, logsIn := r.BasicAuth()
	status, reason := http.StatusOK, ""
	switch n := len(s.failures); {
	case !logsIn:
	case !s.harmless && n >= 5 && time.Since(s.failures[n-5]) < lockoutTime:
		status, reason = http.StatusForbidden, LockedOut
	case password != s.password:
		s.failures = append(s.failures, time.Now())
		status, reason = http.StatusUnauthorized, WrongPassword
	case r.URL.Path == "/validated":
		status, reason = http.StatusUnauthorized, WrongPassword
	}
	body := fmt.Sprintf(`{"reason":%q}`, reason)
	if !logsIn {
		body = s.welcome
	}
	if r.Method == http.MethodHead {
		body = ""
	}
	return &http.Response{
		StatusCode: status, Header: http.Header{"Content-Type": {"application/json"}, "Server": {s.header}},
		Body: io.NopCloser(strings.NewReader(body)), ContentLength: -1, Request: r,
	}, nil
}

func (s *lockingServer) client(password string) Couch {
	return Couch{URL: &url.URL{Scheme: "http", Host: "couch", User: url.UserPassword("user", password)}, Transport: s}
}

// statusFor sends a request with the client's login.
func statusFor(t *testing.T, c Couch, method, database string) int {
	t.Helper()
	res, err := c.Transport.RoundTrip(c.Request(t.Context(), method, request.Target{Segments: []string{database}}, c.AuthHeader(), nil, 0))
	require.NoError(t, err)
	return res.StatusCode
}

func TestWrongPasswordLocksNobodyOutAndRecovers(t *testing.T) {
	for _, method := range []string{http.MethodGet, http.MethodHead, http.MethodPut} {
		for _, wasRight := range []bool{false, true} {
			synctest.Test(t, func(t *testing.T) {
				var logins LoginThrottle
				server := &lockingServer{password: "new"}
				ask := func() int { return statusFor(t, logins.Wrap(server.client("old")), method, "db") }
				if wasRight {
					server.password = "old"
					require.Equal(t, http.StatusOK, ask())
					server.password = "new"
					require.Equal(t, http.StatusUnauthorized, ask())
				}

				for start := time.Now(); time.Since(start) < 2*lockoutTime; time.Sleep(time.Second) { // virtual time: one request a second
					var requests sync.WaitGroup
					for range 6 {
						requests.Go(func() { assert.Equal(t, http.StatusUnauthorized, ask()) })
					}
					requests.Wait()
					require.Equal(t, http.StatusOK, statusFor(t, server.client("new"), method, "db"), "a neighbour, after %s", time.Since(start))
				}

				server.password = "old"
				time.Sleep(maxBackoff) // virtual time: the pause of the logins ends
				assert.Equal(t, http.StatusOK, ask())
			})
		}
	}
}

func TestLockoutIsReportedAndItsEndDetectedQuickly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		server := &lockingServer{password: "right"}
		healthy := new(LoginThrottle).Wrap(server.client("right"))
		start := time.Now()
		for range 5 {
			statusFor(t, server.client("wrong"), http.MethodGet, "db")
		}

		for ; time.Since(start) < lockoutTime; time.Sleep(time.Second) { // virtual time: one request a second
			_, err := healthy.TryLogin(t.Context())
			require.ErrorIs(t, err, ErrLockedOut)
		}

		time.Sleep(firstBackoff) // virtual time: the pause of the logins ends
		assert.Equal(t, http.StatusOK, statusFor(t, healthy, http.MethodPut, "db"))
	})
}

func TestOnlySidecarCredentialsStartABackoff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		server := &lockingServer{password: "right"}
		own, worker := new(LoginThrottle).Wrap(server.client("right")), server.client("wrong")
		worker.Transport = own.Transport

		require.Equal(t, http.StatusUnauthorized, statusFor(t, worker, http.MethodGet, "db"))
		require.Equal(t, http.StatusUnauthorized, statusFor(t, own, http.MethodPut, "validated"))

		assert.Equal(t, http.StatusOK, statusFor(t, own, http.MethodPut, "db"))
	})
}

func TestLongBackoffOnlyIfServerMayLockOut(t *testing.T) {
	const oldWelcome, newWelcome = `{"couchdb":"Welcome","version":"3.3.3"}`, `{"couchdb":"Welcome","version":"3.4.0"}`
	for name, server := range map[string]*lockingServer{
		"3.3":                {header: "CouchDB/3.3.1 (Erlang OTP/24)", harmless: true},
		"2.3":                {header: "CouchDB/2.3.1 (Erlang OTP/19)", harmless: true},
		"3.3 behind a proxy": {header: "nginx/1.26.3", welcome: oldWelcome, harmless: true},
		"3.4 behind a proxy": {header: "nginx/1.26.3", welcome: newWelcome},
		"3.10":               {header: "CouchDB/3.10.0 (Erlang OTP/27)"},
		"4.0":                {header: "CouchDB/4.0.0 (Erlang OTP/27)"},
		"a proxy's version":  {header: "nginx/1.26.3", welcome: `{"version":"1.26.3"}`},
	} {
		synctest.Test(t, func(t *testing.T) {
			server.password = "other"
			sidecar := new(LoginThrottle).Wrap(server.client("own"))
			for start := time.Now(); time.Since(start) < time.Minute; time.Sleep(time.Second) { // virtual time: one request a second
				require.Equal(t, http.StatusUnauthorized, statusFor(t, sidecar, http.MethodGet, "db"), name)
			}

			server.password = "own"
			time.Sleep(firstBackoff) // virtual time: the pause of the logins ends

			assert.Equal(t, server.harmless, statusFor(t, sidecar, http.MethodGet, "db") == http.StatusOK, name)
		})
	}
}
