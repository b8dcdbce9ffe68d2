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
	// RevokePath is the path of the control socket that serves [Gate.Revoke].
	RevokePath = "/dev/revoke"
	// TicketFile stands for one revocation that several runs have been asked for. The run that deletes the file carries it out.
	TicketFile = "revoke-next-write"

	// revokeTimeout bounds one revocation.
	revokeTimeout = 5 * time.Second
	// maxRevocationBytes bounds a [Revocation], in bytes.
	maxRevocationBytes = 8 << 10
)

// Revocation is the request of [Gate.Revoke]. It has one of its fields.
type Revocation struct {
	// HeldAt selects the leases that were acquired before this time. A later lease may follow one that another run has just lost.
	HeldAt time.Time `json:"held_at,omitzero"`
	// TicketDir selects the lease of the next write, if the directory still has its [TicketFile] then.
	TicketDir string `json:"ticket_dir,omitempty"`
}

// Revoked is the response of [Gate.Revoke].
type Revoked struct {
	Targets []string `json:"targets"`
}

// Revoke revokes leases of the sidecar. Most jobs are over before a person can type a command. So it can also revoke the lease
// of the next write, just before that write.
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

// takeTicket reports whether the lease of this write is to be revoked.
func (g *Gate) takeTicket() bool {
	ticket := g.ticket.Swap(nil)
	return ticket != nil && os.Remove(*ticket) == nil
}

func (g *Gate) revoke(ctx context.Context, ref leaseclient.Ref) error {
	_, err := g.store.Invalidate(ctx, leaseclient.InvalidateRequest{
		Call: leaseclient.Call{RequestID: leaseclient.NewID("request"), Deadline: g.console.now().Add(revokeTimeout)},
		To:   leaseclient.StateRevoked, Identity: ref.Identity, LeaseID: ref.LeaseID, Token: ref.Token,
		// The store lets no credential revoke its own leases.
		Admin:  leaseclient.Owner{PrincipalID: "developer", ClientID: "dev", CredentialID: "dev-revoke", InstanceID: "dev"},
		Reason: "fencerider dev revoke", CorrelationID: leaseclient.NewID("corr"), DecisionID: leaseclient.NewID("decision"),
	})
	return err
}

// revokeNoticeTimeout bounds the wait for the store's notice of a revocation.
const revokeNoticeTimeout = 2 * time.Second

// awaitEnd waits until the sidecar has heard that a lease has ended, so that the refusal of a write can name the cause.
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
