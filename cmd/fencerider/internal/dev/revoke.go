package dev

import (
	"context"
	"encoding/json"
	"io"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/proxy/api"
)

const (
	// RevokePath is the HTTP path on the control socket that [Gate.Revoke] handles.
	RevokePath = "/dev/revoke"
	// TicketFile is the name of a file that represents one pending request to revoke the next
	// write's lease. The request is sent to several dev sessions, and only the session that
	// succeeds in deleting the file performs the revocation.
	TicketFile = "revoke-next-write"

	// revokeTimeout limits how long the lease store may take to revoke one lease.
	revokeTimeout = 5 * time.Second
	// maxRevocationBytes is the maximum size of a [Revocation] request body.
	maxRevocationBytes = 8 << 10
)

// Revocation is the request body for [Gate.Revoke]. Only one of its fields is set.
type Revocation struct {
	// HeldAt, if set, revokes the leases that were acquired up to this time. Newer leases are
	// spared. The same command may have just revoked another dev session's lease, and this session
	// may have acquired that key as a result.
	HeldAt time.Time `json:"held_at,omitzero"`
	// TicketDir, if set, revokes the lease of the next write. That happens only if this directory
	// still contains a [TicketFile] when the write arrives.
	TicketDir string `json:"ticket_dir,omitempty"`
}

// Revoked is the response body of [Gate.Revoke]. It lists the keys whose leases were revoked.
type Revoked struct {
	Targets []string `json:"targets"`
}

// Revoke is the HTTP handler that revokes the sidecar's current leases. Because most jobs finish
// before a person can type a command, it can instead arrange to revoke the next write's lease, just
// before that write is checked.
func (g *Gate) Revoke(w http.ResponseWriter, r *http.Request) {
	var request Revocation
	if err := json.NewDecoder(io.LimitReader(r.Body, maxRevocationBytes)).Decode(&request); err != nil {
		api.WriteError(w, leaseclient.NewID("corr"), "", &leaseclient.Error{Code: leaseclient.CodeInvalid, Op: "revoke", Detail: "the request is malformed"})
		return
	}
	if request.TicketDir != "" {
		g.ticket.Store(new(filepath.Join(request.TicketDir, TicketFile)))
	} else {
		g.ticket.Store(nil)
	}
	g.mu.Lock()
	held := slices.Collect(maps.Values(g.held))
	g.mu.Unlock()
	var response Revoked
	for _, l := range held {
		if l.since.After(request.HeldAt) {
			continue
		}
		switch err := g.revoke(r.Context(), l.ref); {
		case err == nil:
			response.Targets = append(response.Targets, l.ref.Identity.TargetID)
		case leaseclient.CodeOf(err) != leaseclient.CodeLost:
			api.WriteError(w, leaseclient.NewID("corr"), "", leaseclient.AsError(err))
			return
		}
	}
	api.Respond(w, http.StatusOK, response)
}

// takeTicket consumes the pending request to revoke the next write's lease, if there is one. It
// returns true if the caller should revoke the lease, and false if there is no request or another
// dev session has already taken it.
func (g *Gate) takeTicket() bool {
	ticket := g.ticket.Swap(nil)
	return ticket != nil && os.Remove(*ticket) == nil
}

func (g *Gate) revoke(ctx context.Context, ref leaseclient.Ref) error {
	_, err := g.store.Invalidate(ctx, leaseclient.InvalidateRequest{
		Call: leaseclient.Call{RequestID: leaseclient.NewID("request"), Deadline: g.console.now().Add(revokeTimeout)},
		To:   leaseclient.StateRevoked, Identity: ref.Identity, LeaseID: ref.LeaseID, Token: ref.Token,
		// Use a separate credential, because the store doesn't let a credential revoke its own
		// leases.
		Admin:  leaseclient.Owner{PrincipalID: "developer", ClientID: "dev", CredentialID: "dev-revoke", InstanceID: "dev"},
		Reason: "fencerider dev revoke", CorrelationID: leaseclient.NewID("corr"), DecisionID: leaseclient.NewID("decision"),
	})
	return err
}

// revokeNoticeTimeout limits how long to wait for the lease store to notify the sidecar of a
// revocation.
const revokeNoticeTimeout = 2 * time.Second

// awaitEnd waits until the sidecar has been notified that the lease was revoked, so that the error
// for the refused write can state the cause.
func (g *Gate) awaitEnd(ctx context.Context, ref leaseclient.Ref) {
	g.mu.Lock()
	l, held := g.held[ref.LeaseID]
	g.mu.Unlock()
	if !held {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, revokeNoticeTimeout)
	defer cancel()
	select {
	case <-l.ended:
	case <-ctx.Done():
	}
}
