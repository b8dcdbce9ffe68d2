package proxy

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"time"
)

const (
	// loginCheckInterval is the pause after a login that was accepted.
	loginCheckInterval = time.Minute
	// The pause after a refused login grows from loginBackoffMin to loginCheckInterval. The user may be created a moment after the sidecar has
	// started, and servers lock out a user who fails often.
	loginBackoffMin = 2 * time.Second
)

// ErrLoginRefused is the error of a check whose server refuses the sidecar's credentials.
var ErrLoginRefused = errors.New("the server refuses the sidecar's login")

// Login checks the sidecar's own credentials at a server, far less often than readiness is asked for. It is safe for concurrent use.
type Login struct {
	// Try logs in once. A refusal may come with its cause. After any other error the previous result still applies.
	Try func(ctx context.Context) (refused bool, err error)
	// Required says that workers cannot work while the login is refused.
	Required bool

	mu   sync.Mutex
	next time.Time
	// backoff is zero unless the last result was a refusal.
	backoff time.Duration
	// reached is set once the server has accepted or refused a login. failure is the error of the last try.
	reached bool
	lastErr error
	// refusalErr is the error that came with the last refusal.
	refusalErr error
}

// unreachedError returns the error of the last try, as long as the server has never accepted or refused a login. Its port
// may then belong to another kind of server.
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

// refresh makes the next check repeat a login that the server has accepted more than loginBackoffMin ago.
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

// check returns an error if the server has refused the last login. A nil Login is never refused.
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
