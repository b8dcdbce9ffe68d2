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

// listenersKey names, in the metadata of a lease, the ids of the listeners that its worker uses.
const listenersKey = "worker_places"

// workerRecord tells the next sidecar that a worker may still run that has used the configured lease. It is in the state file, and
// in the lease store in case the file is lost.
type workerRecord struct {
	// listeners has the ids of this sidecar's listeners, see [listenerID].
	listeners []string

	mu sync.Mutex
	// connected is set when a worker has connected, and leased when the configured lease was held.
	connected, leased bool
	// saved is set when the state file says that a worker may be left.
	saved bool
}

// AddListener records a listener of workers. It is called before [Key.Run].
func (t *Key) AddListener(ln net.Listener) {
	if tcp, ok := ln.(*net.TCPListener); ok && !slices.Contains(t.worker.listeners, listenerID(tcp)) {
		t.worker.listeners = append(t.worker.listeners, listenerID(tcp))
	}
}

// metadata returns the metadata of the configured lease: where its worker is.
func (t *Key) metadata() map[string]any {
	if t.opts.Lease.WorkerExitsWithSidecar {
		return nil
	}
	return metadataOf(t.worker.listeners)
}

// metadataOf puts listener ids into metadata.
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

// usedOwnListener reports whether the worker of a lease has used one of this sidecar's listeners.
func (w *workerRecord) usedOwnListener(l leaseclient.Lease) bool {
	all, _ := l.Metadata[listenersKey].([]any)
	return slices.ContainsFunc(all, func(p any) bool {
		name, ok := p.(string)
		return ok && slices.Contains(w.listeners, name)
	})
}

// record notes that a worker has connected, or that the lease is held. When record returns true, the state file has the note. So the next
// sidecar knows of every worker that has read something under the lease.
func (t *Key) record(set func(w *workerRecord)) bool {
	w := &t.worker
	w.mu.Lock()
	defer w.mu.Unlock()
	set(w)
	if w.saved || !w.connected || !w.leased || t.opts.State == nil || t.opts.Lease.WorkerExitsWithSidecar {
		return true
	}
	if err := t.opts.State.SetUsedListeners(w.listeners); err != nil {
		t.log.Error("the state file can neither be written nor removed, so a worker is not let in: the next sidecar would not know of it", zap.Error(err))
		return false
	}
	w.saved = true
	return true
}

// Connected is called before a connection of a worker is served. It reports whether the connection may be served.
func (t *Key) Connected() bool {
	failpoint.Hit("proxy.connected")
	return t.record(func(w *workerRecord) { w.connected = true })
}

// Admitted is called before a worker may use the configured lease.
func (t *Key) Admitted() { t.record(func(w *workerRecord) { w.leased = true }) }

// previousWorkerMayRun reports whether a worker may still run that has used an earlier lease. Without a state file it asks the lease store,
// again and again until ctx ends.
func (t *Key) previousWorkerMayRun(ctx context.Context) bool {
	if t.opts.State != nil && t.opts.State.Loaded() {
		return t.opts.State.WorkerUsed(t.worker.listeners)
	}
	pauses := retry.Backoff{First: acquireBackoffMin, Max: acquireBackoffMax}
	for {
		left, err := t.storeHasPreviousWorker(ctx)
		if err == nil {
			return left
		}
		t.log.Info("waiting for the lease store, to check whether a previous worker may still run", zap.Error(err))
		if !pauses.Wait(ctx) {
			return true
		}
	}
}

// storeHasPreviousWorker looks for leases whose workers have used one of this sidecar's listeners. The store keeps the last hundred leases of an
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
