package rabbitmq

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"strings"

	"github.com/starintel/fencerider/cmd/fencerider/internal/diagnose"
	"github.com/starintel/fencerider/couch/client"
)

// The management API requests in this file don't need an administrator. The management tag and any
// permission in the virtual host are enough.

var errNotFound = errors.New("the management API returned HTTP 404; check that the management URL points to the root of the API")

// read sends a GET request to the management API and decodes the JSON response into the value into,
// which may be nil.
func (m Management) read(ctx context.Context, into any, path ...string) error {
	escaped := make([]string, len(path))
	for i, part := range path {
		escaped[i] = url.PathEscape(part)
	}
	limited, cancel := context.WithTimeout(ctx, replyTimeout)
	defer cancel()
	err := m.API.DoJSON(limited, http.MethodGet, "/api/"+strings.Join(escaped, "/"), nil, into)
	switch status, _ := client.StatusAndReason(err); {
	case err == nil:
		return nil
	case ctx.Err() != nil:
		return errInterrupted
	case status == 0:
		return m.Address.Unreachable(ctx, err)
	case status == http.StatusNotFound:
		return errNotFound
	case status == http.StatusUnauthorized:
		password, _ := m.API.URL.User.Password()
		return fmt.Errorf("the management API refused the user %s: the password is wrong, "+
			"or the user lacks the management tag or access to this virtual host%s",
			m.API.URL.User.Username(), diagnose.PasswordHint(password))
	default:
		return fmt.Errorf("the management API returned HTTP %d", status)
	}
}

// ReadPolicies returns the current policies and operator policies of a virtual host. Use it instead
// of a queue's effective_policy_definition, which is missing for a new queue and stays outdated for
// several seconds after a policy changes.
func (m Management) ReadPolicies(ctx context.Context, vhost string) (s Policies, err error) {
	var overview struct {
		Version string `json:"rabbitmq_version"`
	}
	if err = m.read(ctx, &overview, "overview"); err == nil {
		err = m.read(ctx, &s.users, "policies", vhost)
	}
	if err == nil {
		err = m.read(ctx, &s.operators, "operator-policies", vhost)
	}
	if err != nil {
		return Policies{}, fmt.Errorf("cannot read the policies of virtual host %s: %w", vhost, err)
	}
	s.version = overview.Version
	return s, nil
}

// apiSource implements [source] with the management API.
type apiSource struct {
	management Management
	vhost      string
	queues     map[string]Queue
	inVHost    *Policies
}

// Facts returns a read-only view of a virtual host that loads queues and exchanges from the
// management API on demand.
func (m Management) Facts(vhost string, _ ...QueuePair) *Facts {
	return &Facts{vhost: vhost, source: &apiSource{management: m, vhost: vhost, queues: map[string]Queue{}}}
}

func (s *apiSource) queue(ctx context.Context, name string, need detail) (q Queue, err error) {
	if cached, isRead := s.queues[name]; isRead && need != currentState {
		return cached, nil
	}
	delete(s.queues, name)
	switch err = s.management.read(ctx, &q, "queues", s.vhost, name); {
	case errors.Is(err, errNotFound):
		return q, missingQueue(s.vhost, name)
	case err == nil:
		s.queues[name] = q
	}
	return q, err
}

func (s *apiSource) exchange(ctx context.Context, name string) (x exchange, err error) {
	if err = s.management.read(ctx, &x, "exchanges", s.vhost, name); err == nil {
		err = s.management.read(ctx, &x.bindings, "exchanges", s.vhost, name, "bindings", "source")
	}
	return x, err
}

func (s *apiSource) upstreamExchange(ctx context.Context, name string) (exchange, error) {
	return s.exchange(ctx, name)
}

func (s *apiSource) policies(ctx context.Context) (Policies, error) {
	if s.inVHost == nil {
		read, err := s.management.ReadPolicies(ctx, s.vhost)
		if err != nil {
			return Policies{}, err
		}
		s.inVHost = &read
	}
	return *s.inVHost, nil
}
