package leases

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/fence/state"
	"github.com/starintel/fencerider/leaseclient"
)

// watched is a sidecar whose log, audit and listener write lines for a test.
type watched struct {
	*sidecar
	logs *observer.ObservedLogs

	noting sync.Mutex
	events []string
}

func watching(t *testing.T, f func(t *testing.T, s *watched)) {
	t.Helper()
	virtual(t, func(s *sidecar) { f(s.t, s.watched()) })
}

func (s *sidecar) watched() *watched {
	core, logs := observer.New(zap.InfoLevel)
	w := &watched{sidecar: s, logs: logs}
	s.log, s.listener, s.opts.Audit = zap.New(core), w, w
	return w
}

// withStateFile runs a test with a sidecar that has a state file.
func withStateFile(t *testing.T, f func(t *testing.T, s *watched, file *state.File)) {
	t.Helper()
	virtual(t, func(s *sidecar) {
		file, err := state.Open(filepath.Join(s.t.TempDir(), "state"), "n")
		require.NoError(s.t, err, "open the state file")
		s.t.Cleanup(func() { _ = file.Close() })
		f(s.t, s.another(file).watched(), file)
	})
}

func (w *watched) event(what string, err error) {
	w.noting.Lock()
	defer w.noting.Unlock()
	if err != nil {
		what += " fails"
	}
	w.events = append(w.events, what)
}

func (w *watched) Renewed(ok bool) { w.event(fmt.Sprint("renewed ", ok), nil) }
func (w *watched) Expiring(_ leaseclient.Lease, left time.Duration) {
	w.event(fmt.Sprint("ends in ", left.Round(time.Second/2)), nil)
}
func (w *watched) Adoption(_ leaseclient.Lease, err error) { w.event("adoption", err) }

func (*watched) Acquisition(leaseclient.AcquireRequest, *leaseclient.Acquired, error) {}

func (w *watched) Renewal(a leaseclient.Attempt) {
	w.event(fmt.Sprint("renewal of ", a.Lease.Identity.TargetID, " with a TTL of ", a.Lease.TTL(), " in ", a.Took), a.Err)
}

func (w *watched) Release(l leaseclient.Lease, _ leaseclient.Call, _ *leaseclient.Released, err error) {
	w.event("release of "+l.Identity.TargetID, err)
}

// happened returns the events since the last call.
func (w *watched) happened() []string {
	synctest.Wait()
	w.noting.Lock()
	defer w.noting.Unlock()
	all := w.events
	w.events = nil
	return all
}

// logged counts the lines of the log that contain a text.
func (w *watched) logged(text string) int {
	synctest.Wait()
	return w.logs.FilterMessageSnippet(text).Len()
}

// passes lets time pass, and the manager do what is due.
func passes(d time.Duration) {
	time.Sleep(d) // virtual time
	synctest.Wait()
}

// keeps acquires the lease of a target as a worker does.
func (s *sidecar) keeps(name string) leaseclient.Lease {
	return s.Keep(s.grant(name), KeepOptions{}).Lease()
}

// uses returns a use of a lease of the pool. The target is "a".
func (s *sidecar) uses(r fence.PoolRequest) fence.Handle {
	s.t.Helper()
	h, err := s.asks(r)
	require.NoError(s.t, err, "a lease of the pool")
	return h
}

func (s *sidecar) asks(r fence.PoolRequest) (fence.Handle, error) {
	r.Identity = identityOf("a")
	return s.Acquire(s.t.Context(), r)
}

// savedKeys returns the targets of the leases in a state file.
func savedKeys(file *state.File) (all []string) {
	synctest.Wait()
	for _, l := range file.Leases() {
		all = append(all, l.Identity.TargetID)
	}
	slices.Sort(all)
	return all
}

// changedStore has a test change some answers of the store.
type changedStore struct {
	Store
	acquired       func(*leaseclient.Acquired)
	renewing       func()
	adopt, history error
}

// changeStore puts a changedStore in front of a sidecar's store.
func (s *sidecar) changeStore(c changedStore) {
	c.Store, s.opts.Store = s.store, &c
	s.store.onAcquired = c.acquired
	s.acquirer = s.NewAcquirer()
}

func (c *changedStore) Renew(ctx context.Context, r leaseclient.RenewRequest) (*leaseclient.Renewed, error) {
	if c.renewing != nil {
		c.renewing()
	}
	return c.Store.Renew(ctx, r)
}

func (c *changedStore) Adopt(ctx context.Context, r leaseclient.AdoptRequest) (*leaseclient.Adopted, error) {
	if c.adopt != nil {
		return nil, c.adopt
	}
	return c.Store.Adopt(ctx, r)
}

func (c *changedStore) History(ctx context.Context, r leaseclient.HistoryRequest) (*leaseclient.HistoryPage, error) {
	if c.history != nil {
		return nil, c.history
	}
	return c.Store.History(ctx, r)
}
