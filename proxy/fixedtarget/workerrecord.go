package fixedtarget

import (
	"context"
	"net"
	"slices"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/starintel/fencerider/fence/failpoint"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/retry"
)

// listenersKey is the lease metadata field that lists the IDs of the listeners used by the lease's
// worker.
const listenersKey = "worker_places"

// workerRecord tracks whether a worker has used the fixed key's lease, so that after a restart the
// sidecar knows that this worker may still be running. The listener IDs are saved in the state
// file, and also in the lease's metadata in case the file is lost.
type workerRecord struct {
	// listeners holds the IDs of this sidecar's listeners; see [listenerID].
	listeners []string

	mu sync.Mutex
	// connected is set once a worker has connected. leased is set once the sidecar has held the
	// fixed key's lease.
	connected, leased bool
	// saved is set once the state file records that a worker may have used the lease.
	saved bool
}

// AddListener registers a listener that workers connect to. It must be called before [Key.Run].
func (t *Key) AddListener(ln net.Listener) {
	if tcp, ok := ln.(*net.TCPListener); ok && !slices.Contains(t.worker.listeners, listenerID(tcp)) {
		t.worker.listeners = append(t.worker.listeners, listenerID(tcp))
	}
}

// metadata returns the metadata to store with the lease, which lists the listeners that the worker
// connects to. It returns nil if the worker can't outlive the sidecar.
func (t *Key) metadata() map[string]any {
	if t.opts.Lease.WorkerExitsWithSidecar {
		return nil
	}
	return metadataOf(t.worker.listeners)
}

// metadataOf returns lease metadata that contains the given listener IDs, or nil if there are none.
func metadataOf(listeners []string) map[string]any {
	if len(listeners) == 0 {
		return nil
	}
	all := make([]any, len(listeners))
	for i, p := range listeners {
		all[i] = p
	}
	return map[string]any{listenersKey: all}
}

// usedOwnListener reports whether the worker of lease l connected through a listener with the same
// ID as one of this sidecar's listeners.
func (w *workerRecord) usedOwnListener(l leaseclient.Lease) bool {
	all, _ := l.Metadata[listenersKey].([]any)
	return slices.ContainsFunc(all, func(p any) bool {
		name, ok := p.(string)
		return ok && slices.Contains(w.listeners, name)
	})
}

// record calls set to update the worker record. Once a worker has connected and the sidecar has
// held the lease, that worker may have read data under the lease. record then saves this in the
// state file, so that the next sidecar process knows about the worker. It returns false if the
// state file could neither be updated nor removed.
func (t *Key) record(set func(w *workerRecord)) bool {
	w := &t.worker
	w.mu.Lock()
	defer w.mu.Unlock()
	set(w)
	if w.saved || !w.connected || !w.leased || t.opts.State == nil || t.opts.Lease.WorkerExitsWithSidecar {
		return true
	}
	if err := t.opts.State.SetUsedListeners(w.listeners); err != nil {
		t.log.Error("refusing worker connections because the state file can't be written or removed, "+
			"so a restarted sidecar wouldn't know about this worker; check the file's permissions and disk", zap.Error(err))
		return false
	}
	w.saved = true
	return true
}

// Connected must be called before the sidecar serves a worker's connection. If it returns false,
// the worker couldn't be recorded in the state file, and the connection must be closed.
func (t *Key) Connected() bool {
	failpoint.Hit("proxy.connected")
	return t.record(func(w *workerRecord) { w.connected = true })
}

// Admitted records that the fixed key's lease is held. It must be called before a worker is allowed
// to use the lease.
func (t *Key) Admitted() { t.record(func(w *workerRecord) { w.leased = true }) }

// previousWorkerMayRun reports whether a worker that used an earlier lease may still be running. If
// no state file was loaded, it queries the lease store instead, retrying on errors. It returns true
// if ctx is done before the store responds.
func (t *Key) previousWorkerMayRun(ctx context.Context) bool {
	if t.opts.State != nil && t.opts.State.Loaded() {
		return t.opts.State.WorkerUsed(t.worker.listeners)
	}
	pauses := retry.Backoff{First: acquireBackoffMin, Max: acquireBackoffMax}
	for {
		mayRun, err := t.storeHasPreviousWorker(ctx)
		if err == nil {
			return mayRun
		}
		t.log.Info("waiting for the lease store, to check whether a previous worker may still run", zap.Error(err))
		if !pauses.Wait(ctx) {
			return true
		}
	}
}

// storeHasPreviousWorker reports whether the lease store has a current or past lease whose worker
// used one of this sidecar's listeners. The store retains the last 100 leases of each lock
// identity.
func (t *Key) storeHasPreviousWorker(ctx context.Context) (bool, error) {
	id := t.opts.Lease.Request.Identity
	deadline := func() time.Time { return time.Now().Add(t.opts.Deadline) }
	in, err := t.opts.Store.Inspect(ctx, leaseclient.InspectRequest{Identity: id, Deadline: deadline()})
	if err == nil && t.worker.usedOwnListener(in.Lease) {
		return true, nil
	}
	if err != nil && leaseclient.CodeOf(err) != leaseclient.CodeNotFound {
		return false, err
	}
	for cursor := ""; ; {
		page, err := t.opts.Store.History(ctx, leaseclient.HistoryRequest{Identity: id, Cursor: cursor, Deadline: deadline()})
		if err != nil {
			return false, err
		}
		for _, e := range page.Entries {
			if t.worker.usedOwnListener(e.Lease) {
				return true, nil
			}
		}
		if cursor = page.Next; cursor == "" {
			return false, nil
		}
	}
}
