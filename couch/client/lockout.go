package client

import (
	"context"
	"errors"
	"net/http"
	"sync"
	"time"

	"golang.org/x/sync/singleflight"
)

// The pauses after the first, the second and each further wrong password. By default, CouchDB locks a user out after five wrong
// passwords from one address within five minutes. These pauses allow four in the first five minutes, and two in any later five.
// The first pause is short, since the user may be created a moment after the sidecar has started. At a CouchDB that cannot lock
// users out, every pause is the first one.
const (
	firstBackoff  = 3 * time.Second
	secondBackoff = 30 * time.Second
	maxBackoff    = 160 * time.Second
)

// loginTimeout bounds one try of a login.
const loginTimeout = 10 * time.Second

// LoginThrottle keeps a process with a wrong password from locking out other processes of the same user and address.
//
// Until CouchDB has accepted a login, requests with that login wait for one shared try. During the pause after a refusal they are
// not sent, and get a copy of the refusal. Nothing limits the requests that are under way when a password changes, and each
// process counts only its own tries.
//
// The zero value is ready, and safe for concurrent use.
type LoginThrottle struct {
	mu       sync.Mutex
	accounts map[accountName]*account
}

// accountName identifies a login at one server.
type accountName struct{ host, authorization string }

// Wrap returns a client that shares its tries with the other clients of the same server and credentials. Requests with other
// credentials pass unchanged.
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

// throttledTransport is the transport of [LoginThrottle.Wrap].
type throttledTransport struct {
	server  Couch
	account *account
}

// RoundTrip implements [http.RoundTripper].
func (t throttledTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	// CouchDB prefers a worker's cookie to the password.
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

// send sends a request, and starts a pause if CouchDB refuses its login.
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

// account is what a process knows of one login.
type account struct {
	accountName
	tries singleflight.Group

	mu sync.Mutex
	// accepted and refused are the latest result. Neither is set before the first result.
	accepted bool
	refused  *refusedLogin
	// failures counts the wrong passwords since the login was last accepted.
	failures int
	nextTry  time.Time
}

// await returns the refusal that applies, or nil. If a try is due, await waits for its result.
func (a *account) await(ctx context.Context, server Couch) (*refusedLogin, error) {
	refused, due := a.state()
	if !due {
		return refused, nil
	}
	// loginTimeout ends the goroutine of the try.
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

// tryLogin logs in once. It returns an error only if the server cannot be reached.
func (a *account) tryLogin(server Couch) error {
	earlier, due := a.state()
	if !due {
		return nil // another try has just ended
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
		a.recordRefusal(earlier, 1) // CouchDB may have counted this try
	}
	return nil
}

func (a *account) recordAccepted() {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.accepted, a.refused, a.failures = true, nil, 0
}

// recordRefusal counts refused requests, and starts a pause unless one is running.
func (a *account) recordRefusal(refused *refusedLogin, requests int) {
	a.mu.Lock()
	defer a.mu.Unlock()
	// During a lockout CouchDB checks no password, so it counts no try.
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
