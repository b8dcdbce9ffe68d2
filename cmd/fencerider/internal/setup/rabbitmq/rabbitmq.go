// Package rabbitmq creates the sidecars' user, and the queues for dead letters.
//
// It exports the broker's definitions, plans the changes, and imports them. So rabbitmqctl and the management API
// give the same result. A user keeps its password, tags, limits and permissions, and no policy of the user is changed.
package rabbitmq

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/starintel/fencerider/cmd/fencerider/internal/setup/change"
)

// Wanted is what a deployment needs in one virtual host.
type Wanted struct {
	VHost string
	Users []User
	// JobQueues get dead letters.
	JobQueues []string
}

// plan has the changes that a broker needs, and a line about each subject.
type plan struct {
	have            *Definitions
	vhost           string
	matches         matcher
	added           Definitions
	removedPolicies []string
	lines           []string
}

func (p *plan) say(format string, values ...any) {
	p.lines = append(p.lines, fmt.Sprintf(format, values...))
}

func (p *plan) addsNothing() bool { return reflect.ValueOf(p.added).IsZero() }

func newPlan(have *Definitions, w Wanted, matches matcher) (*plan, error) {
	if !slices.ContainsFunc(have.VHosts, func(v resource) bool { return v.Name == w.VHost }) {
		return nil, fmt.Errorf("RabbitMQ has no virtual host %s", w.VHost)
	}
	p := &plan{have: have, vhost: w.VHost, matches: matches}
	for _, u := range w.Users {
		p.addUser(u)
		p.permit(u)
	}
	for i, queue := range w.JobQueues {
		if slices.Index(w.JobQueues, queue) < i {
			continue
		}
		if err := p.keepDeadLetters(queue); err != nil {
			return nil, err
		}
	}
	return p, nil
}

// Broker is a RabbitMQ.
type Broker struct {
	Admin Admin
	Log   change.Log
}

// within gives one request its time.
func (b Broker) within(ctx context.Context, request func(context.Context) error) error {
	defer b.Log.Waiting("RabbitMQ's answer")()
	limited, cancel := context.WithTimeout(ctx, replyTime)
	defer cancel()
	err := request(limited)
	if err != nil && errors.Is(limited.Err(), context.DeadlineExceeded) {
		return fmt.Errorf("no answer within %.0f s: %w", replyTime.Seconds(), err)
	}
	return err
}

func (b Broker) plan(ctx context.Context, w Wanted, matches matcher) (*plan, error) {
	var have *Definitions
	err := b.within(ctx, func(ctx context.Context) (err error) {
		have, err = b.Admin.export(ctx)
		return err
	})
	if err != nil {
		return nil, err
	}
	return newPlan(have, w, matches)
}

// Check returns the definitions, or why the broker cannot be prepared. It changes nothing.
func (b Broker) Check(ctx context.Context, w Wanted) (*Definitions, error) {
	p, err := b.plan(ctx, w, b.matcher(ctx))
	if err != nil {
		return nil, err
	}
	return p.have, nil
}

// Prepare creates what is missing. All checks come before the first change.
func (b Broker) Prepare(ctx context.Context, w Wanted) error {
	p, err := b.plan(ctx, w, b.matcher(ctx))
	if err == nil {
		err = b.Log.Do(func() error { return b.apply(ctx, p, w) })
	}
	if err != nil {
		return err
	}
	for _, line := range p.lines {
		b.Log.Say("%s", line)
	}
	return nil
}

const importTime = 30 * time.Second

func (b Broker) apply(ctx context.Context, p *plan, w Wanted) error {
	for _, name := range p.removedPolicies {
		if err := b.within(ctx, func(ctx context.Context) error { return b.Admin.deletePolicy(ctx, w.VHost, name) }); err != nil {
			return err
		}
	}
	if p.addsNothing() {
		return nil
	}
	if err := b.within(ctx, func(ctx context.Context) error { return b.Admin.add(ctx, p.added) }); err != nil {
		return err
	}
	// An import can end later than its request, and skips some definitions without an error. RabbitMQ reports no end of
	// an import, so the loop polls. An interruption fails its next request.
	for end := time.Now().Add(importTime); ; time.Sleep(time.Second) {
		isLastLook := time.Now().After(end)
		rest, err := b.plan(ctx, w, p.matches)
		if err != nil || rest.addsNothing() {
			return err
		}
		if isLastLook {
			return fmt.Errorf("RabbitMQ has not made all of these changes within %.0f s; its log has the reason:\n%s",
				importTime.Seconds(), strings.Join(rest.lines, "\n"))
		}
	}
}
