package proxy

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"time"
)

const (
	// loginCheckInterval is how long the sidecar waits before it rechecks credentials that the
	// server has accepted.
	loginCheckInterval = time.Minute
	// loginBackoffMin is the first retry delay after a refused login. It is short because the user
	// may be created just after the sidecar starts. The delay then backs off to loginCheckInterval,
	// because servers lock out users who fail to log in too often.
	loginBackoffMin = 2 * time.Second
)

// ErrLoginRefused is returned by a readiness check when the server refuses the sidecar's
// credentials.
var ErrLoginRefused = errors.New("the server refused the sidecar's credentials")

// Login checks whether a server accepts the sidecar's own credentials. It caches the result, so
// that it logs in far less often than readiness is probed. It is safe for concurrent use.
type Login struct {
	// Try attempts to log in once. If the server refuses the credentials, refused is true and err
	// may give the reason. After any other error, the result of the previous attempt still applies.
	Try func(ctx context.Context) (refused bool, err error)
	// Required is set if workers depend on the sidecar's credentials, so that a refused login makes
	// the sidecar not ready.
	Required bool

	mu   sync.Mutex
	next time.Time
	// backoff is the current retry delay if the last login was refused, and zero otherwise.
	backoff time.Duration
	// reached is set once the server has accepted or refused a login. lastErr is the error from the
	// latest login attempt. A refusal is stored in refusalErr instead.
	reached bool
	lastErr error
	// refusalErr is the error that Try returned when the login was last refused.
	refusalErr error
}

// unreachedError returns the error of the latest login attempt if the server has never accepted or
// refused a login, and nil otherwise. Such an error suggests that the configured port may belong to
// a different kind of server.
func (l *Login) unreachedError() error {
	if l == nil {
		return nil
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.reached {
		return nil
	}
	return l.lastErr
}

// refresh discards a cached successful login that is older than loginBackoffMin, so that the next
// check logs in again.
func (l *Login) refresh() {
	if l == nil {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.backoff == 0 && l.lastErr == nil && time.Until(l.next) < loginCheckInterval-loginBackoffMin {
		l.next = time.Time{}
	}
}

// check logs in if the cached result has expired, and returns an error if the server refused the
// most recent login. It returns nil if l is nil.
func (l *Login) check(ctx context.Context) error {
	if l == nil {
		return nil
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if !time.Now().Before(l.next) {
		wait := loginCheckInterval
		refused, err := l.Try(ctx)
		if refused {
			l.refusalErr, err = err, nil
		}
		l.reached, l.lastErr = l.reached || err == nil, err
		switch {
		case err != nil:
			wait = loginBackoffMin
		case refused:
			l.backoff = min(max(loginBackoffMin, 3*l.backoff), loginCheckInterval)
			wait = l.backoff
		default:
			l.backoff = 0
		}
		l.next = time.Now().Add(wait)
	}
	if l.backoff == 0 {
		return nil
	}
	return cmp.Or(l.refusalErr, ErrLoginRefused)
}
