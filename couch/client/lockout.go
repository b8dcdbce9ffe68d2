package client

import (
	"context"
	"errors"
	"net/http"
	"sync"
	"time"

	"golang.org/x/sync/singleflight"
)

// These are the delays after the first, second and each later attempt to log in with a wrong
// password. By default, CouchDB locks a user out after five wrong passwords from one address within
// five minutes. The delays allow four attempts in the first five minutes, and two in any later five
// minutes.
//
// The first delay is short because the user may be created just after the sidecar starts. If the
// CouchDB version has no lockout, firstBackoff is always used.
const (
	firstBackoff  = 3 * time.Second
	secondBackoff = 30 * time.Second
	maxBackoff    = 160 * time.Second
)

// loginTimeout is the timeout for one attempt to log in to CouchDB.
const loginTimeout = 10 * time.Second

// LoginThrottle rate-limits failed CouchDB logins. Without it, a process with a wrong password
// would trigger a lockout that also affects other processes with the same user and address.
//
// Until CouchDB has accepted a set of credentials, all requests that use them wait for one shared
// login attempt. During the backoff after a failed login, requests aren't sent, and receive a copy
// of CouchDB's error response instead. The throttle can't stop requests that are already in flight
// when a password changes, and each process counts only its own attempts.
//
// The zero value is ready to use and safe for concurrent use.
type LoginThrottle struct {
	mu       sync.Mutex
	accounts map[accountName]*account
}

// accountName identifies one set of credentials on one CouchDB server.
type accountName struct{ host, authorization string }

// Wrap returns a copy of c whose logins are throttled together with those of all other wrapped
// clients that have the same server and credentials. Requests that carry different credentials
// aren't throttled.
func (l *LoginThrottle) Wrap(c Couch) Couch {
	if c.URL == nil || c.URL.User == nil {
		return c
	}
	name := accountName{c.URL.Host, c.AuthHeader().Get("Authorization")}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.accounts == nil {
		l.accounts = map[accountName]*account{}
	}
	if l.accounts[name] == nil {
		l.accounts[name] = &account{accountName: name}
	}
	c.Transport = throttledTransport{c, l.accounts[name]}
	return c
}

// throttledTransport is the transport that [LoginThrottle.Wrap] installs. It holds back requests
// while CouchDB is refusing the account's credentials.
type throttledTransport struct {
	server  Couch
	account *account
}

// RoundTrip implements [http.RoundTripper].
func (t throttledTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	// Don't throttle requests that authenticate differently. That includes requests with a worker's
	// cookie, which CouchDB checks in preference to the password.
	if r.Header.Get("Authorization") != t.account.authorization || r.Header.Get("Cookie") != "" {
		return t.server.Transport.RoundTrip(r)
	}
	refused, err := t.account.await(r.Context(), t.server)
	if err == nil && refused == nil {
		return t.send(r)
	}
	if r.Body != nil {
		_ = r.Body.Close()
	}
	if err != nil {
		return nil, &NotSentError{err}
	}
	return refused.responseTo(r), nil
}

// send forwards a request, and starts a backoff period if CouchDB refuses the request's
// credentials.
func (t throttledTransport) send(r *http.Request) (*http.Response, error) {
	res, err := t.server.Transport.RoundTrip(r)
	if err != nil {
		return nil, err
	}
	refused, requests := t.server.refusalOf(r, res)
	if refused == nil {
		return res, nil
	}
	_ = res.Body.Close()
	t.account.recordRefusal(refused, requests)
	return refused.responseTo(r), nil
}

// account tracks whether CouchDB accepts one set of credentials, and when this process may next try
// them.
type account struct {
	accountName
	tries singleflight.Group

	mu sync.Mutex
	// accepted and refused hold the result of the latest login. Both are unset until the first
	// result is known.
	accepted bool
	refused  *refusedLogin
	// failures counts how often CouchDB has refused the password since it last accepted it.
	failures int
	nextTry  time.Time
}

// await returns CouchDB's latest refusal of the credentials, or nil if requests may be sent. If a
// login attempt is due, await first starts or joins that attempt and waits for its result.
func (a *account) await(ctx context.Context, server Couch) (*refusedLogin, error) {
	refused, due := a.state()
	if !due {
		return refused, nil
	}
	// The goroutine that DoChan starts can outlive ctx, but it exits within loginTimeout.
	tried := a.tries.DoChan("", func() (any, error) { return nil, a.tryLogin(server) })
	select {
	case result := <-tried:
		refused, _ = a.state()
		return refused, result.Err
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

func (a *account) state() (refused *refusedLogin, due bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.refused, !a.accepted && !time.Now().Before(a.nextTry)
}

// tryLogin makes one login attempt and records the result. It returns an error only if the server
// can't be reached.
func (a *account) tryLogin(server Couch) error {
	earlier, due := a.state()
	if !due {
		return nil // another attempt has just finished
	}
	ctx, cancel := context.WithTimeout(context.Background(), loginTimeout)
	defer cancel()
	status, refused, err := server.fetchSession(ctx)
	if notSent, ok := errors.AsType[*NotSentError](err); ok {
		return notSent.Err
	}
	switch {
	case refused != nil:
		if refused.version == "" {
			refused.version = server.fetchVersion(ctx)
		}
		a.recordRefusal(refused, 1)
	case err == nil && status < http.StatusInternalServerError:
		a.recordAccepted()
	case earlier != nil:
		a.recordRefusal(earlier, 1) // the result is unclear, but CouchDB may have counted a failure
	}
	return nil
}

func (a *account) recordAccepted() {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.accepted, a.refused, a.failures = true, nil, 0
}

// recordRefusal records that CouchDB refused the credentials on the given number of requests. It
// starts a backoff period unless one is already running.
func (a *account) recordRefusal(refused *refusedLogin, requests int) {
	a.mu.Lock()
	defer a.mu.Unlock()
	// Only a 401 counts as a failed attempt. During a lockout (403), CouchDB doesn't check the
	// password at all.
	counted := refused.status == http.StatusUnauthorized
	if counted {
		a.failures += requests
	}
	pause := maxBackoff
	switch {
	case a.refused == nil, !counted, a.failures == 1, !mayLockOut(refused.version):
		pause = firstBackoff
	case a.failures == 2:
		pause = secondBackoff
	}
	a.accepted, a.refused = false, refused
	if now := time.Now(); !now.Before(a.nextTry) {
		a.nextTry = now.Add(pause)
	}
}
