package rabbitmq

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/starintel/fencerider/cmd/fencerider/internal/diagnose"
	"github.com/starintel/fencerider/couch/client"
)

// Management is the management API. The URL of API has an administrator's login.
type Management struct {
	API     client.Couch
	Address diagnose.Server
}

// request sends a request. An error has the broker's reason, without the users' passwords.
func (m Management) request(ctx context.Context, b Broker, w Wanted, send func(context.Context) error) error {
	return b.within(ctx, func(ctx context.Context) error {
		err := send(ctx)
		switch status, reason := client.Refusal(err); {
		case err == nil:
			return nil
		case status == 0:
			return m.Address.Unreachable(context.WithoutCancel(ctx), err)
		case status == http.StatusUnauthorized:
			return fmt.Errorf("the management API refuses %s: the password is wrong, or the user lacks the tag administrator", m.API.URL.User.Username())
		case status == http.StatusNotFound:
			return fmt.Errorf("%s does not lead to the root of RabbitMQ's management API", m.Address.Setting)
		default:
			for _, u := range w.Users {
				reason = strings.ReplaceAll(reason, u.Password, "PASSWORD")
			}
			return fmt.Errorf("the management API has answered %d: %.2000s", status, cmp.Or(reason, "RabbitMQ's log has the reason"))
		}
	})
}

// plan exports the definitions, and finds what they lack. With afterImport, a policy may have keys that the broker has added.
func (m Management) plan(ctx context.Context, b Broker, w Wanted, afterImport bool) (*plan, error) {
	p := &plan{have: &Definitions{}, vhost: w.VHost, acceptsFurtherKeys: afterImport}
	export := func(ctx context.Context) error {
		return m.API.DoJSON(ctx, http.MethodGet, "/api/definitions", nil, p.have)
	}
	if err := m.request(ctx, b, w, export); err != nil {
		return nil, err
	}
	if !slices.ContainsFunc(p.have.VHosts, func(v resource) bool { return v.Name == w.VHost }) {
		return nil, noVHost(w.VHost)
	}
	p.admit(w.Users)
	for _, queue := range w.JobQueues {
		if err := p.keepDeadLetters(queue); err != nil {
			return nil, err
		}
	}
	return p, nil
}

const importTime = 30 * time.Second

func (m Management) prepare(ctx context.Context, b Broker, w Wanted, dryRun bool) (*plan, error) {
	p, err := m.plan(ctx, b, w, false)
	if err != nil || dryRun {
		return p, err
	}
	for _, name := range p.removedPolicies {
		path := "/api/policies/" + url.PathEscape(w.VHost) + "/" + url.PathEscape(name)
		remove := func(ctx context.Context) error { return m.API.DoJSON(ctx, http.MethodDelete, path, nil, nil) }
		if err := m.request(ctx, b, w, remove); err != nil {
			return nil, err
		}
	}
	if p.addsNothing() {
		return p, nil
	}
	add := func(ctx context.Context) error {
		return m.API.DoJSON(ctx, http.MethodPost, "/api/definitions", p.added, nil)
	}
	if err := m.request(ctx, b, w, add); err != nil {
		return nil, err
	}
	// An import can end later than its request, and skips some definitions without an error. RabbitMQ reports no end of
	// an import, so the loop polls. An interruption fails its next request.
	for end := time.Now().Add(importTime); ; time.Sleep(time.Second) {
		isLastLook := time.Now().After(end)
		rest, err := m.plan(ctx, b, w, true)
		if err != nil {
			return nil, err
		}
		if rest.addsNothing() {
			p.lines = append(p.lines, rest.skippedPolicies...)
			return p, nil
		}
		if isLastLook {
			return nil, fmt.Errorf("RabbitMQ has not made all of these changes within %.0f s; its log has the reason:\n%s",
				importTime.Seconds(), strings.Join(rest.lines, "\n"))
		}
	}
}
