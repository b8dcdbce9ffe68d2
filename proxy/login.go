package proxy

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"time"
)

const (
	// loginEvery is the pause after a login that was accepted.
	loginEvery = time.Minute
	// The pause after a refused login grows from loginFirst to loginEvery. The user may be created a moment after the sidecar has
	// started, and servers lock out a user who fails often.
	loginFirst = 2 * time.Second
)

// ErrLoginRefused is the error of a check whose server refuses the sidecar's credentials.
var ErrLoginRefused = errors.New("the server refuses the sidecar's login")

// Login checks the sidecar's own credentials at a server, far less often than readiness is asked for. It is safe for concurrent use.
type Login struct {
	// Try logs in once. A refusal may come with its cause. After any other error the previous result still applies.
	Try func(ctx context.Context) (refused bool, err error)
	// Needed says that workers cannot work while the login is refused.
	Needed bool

	mu   sync.Mutex
	next time.Time
	// pause is zero unless the last result was a refusal.
	pause time.Duration
	// reached is set once the server has accepted or refused a login. failure is the error of the last try.
	reached bool
	failure error
	// cause is the error that came with the last refusal.
	cause error
}

// neverReached returns the error of the last try, as long as the server has never accepted or refused a login. Its port
// may then belong to another kind of server.
func (l *Login) neverReached() error {
	if l == nil {
		return nil
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.reached {
		return nil
	}
	return l.failure
}

// refresh makes the next check repeat a login that the server has accepted more than loginFirst ago.
func (l *Login) refresh() {
	if l == nil {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.pause == 0 && l.failure == nil && time.Until(l.next) < loginEvery-loginFirst {
		l.next = time.Time{}
	}
}

// refusal returns an error if the server has refused the last login. A nil Login is never refused.
func (l *Login) refusal(ctx context.Context) error {
	if l == nil {
		return nil
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if !time.Now().Before(l.next) {
		wait := loginEvery
		refused, err := l.Try(ctx)
		if refused {
			l.cause, err = err, nil
		}
		l.reached, l.failure = l.reached || err == nil, err
		switch {
		case err != nil:
			wait = loginFirst
		case refused:
			l.pause = min(max(loginFirst, 3*l.pause), loginEvery)
			wait = l.pause
		default:
			l.pause = 0
		}
		l.next = time.Now().Add(wait)
	}
	if l.pause == 0 {
		return nil
	}
	return cmp.Or(l.cause, ErrLoginRefused)
}
