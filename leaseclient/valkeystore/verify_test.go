package valkeystore

import (
	"context"
	"errors"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
)

// fixedRegistry is a registry that knows one thing, whatever is written to it, or fails.
type fixedRegistry struct {
	known leaseclient.Registered
	err   error
	// meanwhile, when set, is done while a lease is being registered.
	meanwhile func()
}

// Register implements leaseclient.Registry.
func (w *fixedRegistry) Register(context.Context, leaseclient.Identity, uint64, string, string) error {
	if w.meanwhile != nil {
		w.meanwhile()
	}
	return w.err
}

// Revoke implements leaseclient.Registry.
func (w *fixedRegistry) Revoke(context.Context, leaseclient.Identity, uint64) error { return w.err }

// Lookup implements leaseclient.Registry.
func (w *fixedRegistry) Lookup(context.Context, leaseclient.Identity) (leaseclient.Registered, error) {
	return w.known, w.err
}

// Page implements leaseclient.Registry.
func (w *fixedRegistry) Page(context.Context, string, int) ([]leaseclient.Registered, string, error) {
	return []leaseclient.Registered{w.known}, "", w.err
}

// TestRegistryThatRefusesOrFails: without its word nothing is granted or accepted, and what
// contradicts the store closes the whole namespace.
func TestRegistryThatRefusesOrFails(t *testing.T) {
	t.Parallel()
	id, down := testIdentity("a"), errors.New("the registry is down")
	higher := leaseclient.Registered{Identity: id, Token: 7}
	acquire := func(f *fixture, _ leaseclient.Lease) error {
		_, err := f.Acquire(t.Context(), acquireRequest(id, "two"))
		return err
	}
	begin := func(f *fixture, l leaseclient.Lease) error {
		_, err := f.Begin(t.Context(), beginRequest(l, commit("1")))
		return err
	}
	revoke := func(f *fixture, l leaseclient.Lease) error {
		_, err := f.Invalidate(t.Context(), invalidateRequest(l, leaseclient.StateRevoked))
		return err
	}
	prove := func(f *fixture, _ leaseclient.Lease) error { _, err := f.Prove(t.Context(), nil); return err }
	for name, tc := range map[string]struct {
		registry fixedRegistry
		run      func(f *fixture, l leaseclient.Lease) error
		// The lease is released before, or while it is being registered.
		free, meanwhile bool
		code            leaseclient.Code
		closed          bool
	}{
		"no answer before a grant":     {registry: fixedRegistry{err: down}, free: true, run: acquire, code: leaseclient.CodeUnavailable},
		"a higher token than granted":  {registry: fixedRegistry{known: higher}, free: true, run: acquire, code: leaseclient.CodeUnavailable, closed: true},
		"no answer before a commit":    {registry: fixedRegistry{err: down}, run: begin, code: leaseclient.CodeUnavailable},
		"another lease of this token":  {registry: fixedRegistry{err: &leaseclient.RegistryError{Known: higher}}, run: begin, code: leaseclient.CodeUnavailable, closed: true},
		"a lease that ends meanwhile":  {registry: fixedRegistry{err: &leaseclient.RegistryError{Known: higher}}, meanwhile: true, run: begin, code: leaseclient.CodeLost},
		"no answer to a revocation":    {registry: fixedRegistry{err: down}, run: revoke, code: leaseclient.CodeOutcomeUnknown},
		"no answer to a proof":         {registry: fixedRegistry{err: down}, run: prove, code: leaseclient.CodeUnavailable},
		"a higher token when it is up": {registry: fixedRegistry{known: higher}, run: prove, code: leaseclient.CodeUnavailable, closed: true},
	} {
		t.Run(name, func(t *testing.T) {
			registry, alerts := &fixedRegistry{}, []Alert(nil)
			f := newFixture(t, func(o *Options) { o.Registry, o.OnAlert = registry, func(a Alert) { alerts = append(alerts, a) } })
			l := f.acquire(t, id, "one").Lease
			*registry = tc.registry
			// The counter is proved anew, as after a start of the server.
			f.raw(t, "HSET", f.key(t, "fence", id), "proved", "")
			if tc.free {
				f.release(t, l)
			}
			if tc.meanwhile {
				registry.meanwhile = func() { f.release(t, l) }
			}
			err := tc.run(f, l)
			wantCode(t, err, tc.code)
			if errors.Is(err, ErrForgotten) != tc.closed || slices.ContainsFunc(alerts, func(a Alert) bool { return a.Kind == AlertForgotten }) != tc.closed {
				t.Errorf("%v, alerts %v", err, alerts)
			}
			if n := f.counter(t, id); n != l.Token || len(f.logged(t, id)) > 0 {
				t.Errorf("the counter is %d, the log %v", n, f.logged(t, id))
			}
			states, err := f.Survey(t.Context(), 4)
			require.NoError(t, err)
			require.Len(t, states, 4)
			for _, s := range states {
				if (s.State == "closed") != tc.closed {
					t.Errorf("shard %d is %s", s.Shard, s.State)
				}
			}
		})
	}
}
