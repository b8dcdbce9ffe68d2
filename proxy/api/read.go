package api

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/proxy/audit"
)

// EndedLease is an expired, released or revoked lease, as returned by the history operation. Only
// callers with the audit:read capability can see it.
type EndedLease struct {
	Lease    Lease                 `json:"lease"`
	EndedAt  leaseclient.StoreTime `json:"ended_at"`
	EndedBy  string                `json:"ended_by,omitempty"`
	Reason   string                `json:"reason,omitempty"`
	Incident string                `json:"incident_id,omitempty"`
}

// inspect handles a request to look up a lease, either by identity or by lease ID.
func (s *Server) inspect(ctx context.Context, e *exchange) (*Success, error) {
	var in struct {
		leaseclient.Identity
		callFields
		LeaseID string `json:"lease_id"`
	}
	if err := decode(e.body, &in, fieldNames([]string{"request_id", "deadline_at", "lease_id"}, identityFields)...); err != nil {
		return nil, err
	}
	call, err := s.newCall(e, in.callFields, 0)
	if err != nil {
		return nil, err
	}
	req := leaseclient.InspectRequest{LeaseID: in.LeaseID, Deadline: call.Deadline}
	if in.LeaseID == "" {
		if req.Identity, err = s.authorizeIdentity(e, in.Identity); err != nil {
			return nil, err
		}
	} else if err := leaseclient.ValidateIdentifier("lease_id", in.LeaseID); err != nil {
		return nil, err
	} else if in.Identity != (leaseclient.Identity{}) {
		return nil, &leaseclient.InvalidError{Field: "lease_id", Reason: "cannot be combined with identity fields; send one or the other"}
	}
	e.event.LeaseID = in.LeaseID
	r, err := s.opts.Store.Inspect(ctx, req)
	if err != nil {
		return nil, err
	}
	if !e.principal.Covers(r.Lease.Identity) {
		// A lookup by lease ID can find a lease outside the caller's scope. Report it as not found,
		// so that its existence isn't revealed.
		return nil, &leaseclient.Error{Code: leaseclient.CodeNotFound, Op: "inspect"}
	}
	v := viewFor(e.principal, r.Lease, s.holds(e, r.Lease.LeaseID))
	e.auditLease(r.Lease)
	e.event.At = r.Now
	return &Success{Code: leaseclient.CodeInspected, Lease: &v}, nil
}

// holds reports whether the request comes from the local worker and this sidecar holds the lease.
func (s *Server) holds(e *exchange, leaseID string) bool {
	return e.principal.Class == audit.ClassLocal && s.opts.Held.Find(leaseID) != nil
}

// list handles a request for one page of active leases.
func (s *Server) list(ctx context.Context, e *exchange) (*Success, error) {
	var in struct {
		callFields
		By              string `json:"by"`
		TenantID        string `json:"tenant_id"`
		ProgramID       string `json:"program_id"`
		PrincipalID     string `json:"owner_principal_id"`
		TargetNamespace string `json:"target_namespace"`
		TargetID        string `json:"target_id"`
		Cursor          string `json:"cursor"`
		Limit           *int   `json:"limit"`
	}
	if err := decode(e.body, &in, "request_id", "deadline_at", "by", "tenant_id", "program_id", "owner_principal_id", "target_namespace",
		"target_id", "cursor", "limit"); err != nil {
		return nil, err
	}
	call, err := s.newCall(e, in.callFields, 0)
	if err != nil {
		return nil, err
	}
	limit, err := parseLimit(in.Limit)
	if err != nil {
		return nil, err
	}
	r := leaseclient.ListRequest{
		By: leaseclient.ListBy(in.By), TenantID: in.TenantID, ProgramID: in.ProgramID, PrincipalID: in.PrincipalID,
		TargetNamespace: in.TargetNamespace, TargetID: leaseclient.ExpandTarget(in.TargetID), Limit: limit, Deadline: call.Deadline,
	}
	if in.By == "" {
		r.By = leaseclient.ListByProgram
	}
	if e.principal.Class == audit.ClassLocal {
		d := s.completeIdentity(leaseclient.Identity{TenantID: r.TenantID, ProgramID: r.ProgramID, TargetNamespace: r.TargetNamespace})
		r.TenantID, r.ProgramID = d.TenantID, d.ProgramID
		if r.By == leaseclient.ListByTarget {
			r.TargetNamespace = d.TargetNamespace
		}
	}
	if r.By == leaseclient.ListByOwner && r.PrincipalID == "" {
		r.PrincipalID = e.principal.Owner.PrincipalID
	}
	for _, extra := range [...]struct {
		name, value string
		by          leaseclient.ListBy
	}{
		{"owner_principal_id", in.PrincipalID, leaseclient.ListByOwner}, {"target_namespace", in.TargetNamespace, leaseclient.ListByTarget},
		{"target_id", in.TargetID, leaseclient.ListByTarget},
	} {
		if extra.value != "" && r.By != extra.by {
			return nil, &leaseclient.InvalidError{Field: extra.name, Reason: "cannot be used when listing by " + string(r.By)}
		}
	}
	if err := r.Canonicalize(); err != nil {
		return nil, err
	}
	e.event.TenantID, e.event.ProgramID, e.event.TargetNamespace, e.event.TargetID = r.TenantID, r.ProgramID, r.TargetNamespace, r.TargetID
	if !e.principal.MayCoverProgram(r.TenantID, r.ProgramID) {
		return nil, &leaseclient.Error{Code: leaseclient.CodeAccessDenied, Op: "authorize"}
	}
	filter := []string{"list", string(r.By), r.TenantID, r.ProgramID, r.PrincipalID, r.TargetNamespace, r.TargetID}
	if r.Cursor, err = s.unsealCursor(e.principal.Owner.PrincipalID, in.Cursor, filter...); err != nil {
		return nil, err
	}
	page, err := s.listCovered(ctx, e.principal, r)
	if err != nil {
		return nil, err
	}
	views := []Lease{}
	for _, l := range page.Leases {
		views = append(views, viewFor(e.principal, l, s.holds(e, l.LeaseID)))
	}
	e.event.At = page.Now
	return &Success{Code: leaseclient.CodeListed, Leases: &views, NextCursor: s.sealCursor(e.principal.Owner.PrincipalID, page.Next, filter...)}, nil
}

// maxListReads is the maximum number of pages that one list request reads from the store.
const maxListReads = 100

// listCovered returns one page of the leases in a principal's scope. It skips out-of-scope leases
// and keeps reading until the page is full, because a short page with a cursor would reveal that
// hidden leases exist. It does return a short page after maxListReads reads, or once half of the
// time until r.Deadline has passed, since that is better than timing out.
func (s *Server) listCovered(ctx context.Context, p *Principal, r leaseclient.ListRequest) (*leaseclient.Listed, error) {
	out, limit := &leaseclient.Listed{Next: r.Cursor}, cmp.Or(r.Limit, leaseclient.DefaultPage)
	r.Limit = limit
	reserve := time.Until(r.Deadline) / 2
	for range maxListReads {
		page, err := s.opts.Store.List(ctx, r)
		if err != nil {
			return nil, err
		}
		// end is how many of the store's results it took to fill the caller's page, or zero if the
		// page isn't full yet.
		covered, end := out.Leases, 0
		for i, l := range page.Leases {
			if end == 0 && p.Covers(l.Identity) {
				if covered = append(covered, l); len(covered) == limit {
					end = i + 1
				}
			}
		}
		if end > 0 && end < r.Limit {
			r.Limit = end // read a shorter page, so that its cursor points right after the last lease returned
			continue
		}
		out.Leases, out.Now, out.Next = covered, page.Now, page.Next
		isLate := time.Until(r.Deadline) < reserve
		if end > 0 || page.Next == "" || isLate {
			break
		}
		r.Cursor, r.Limit = page.Next, leaseclient.MaxPage
	}
	return out, nil
}

// parseLimit parses a request's page size. If the size was omitted, it returns zero, which selects
// the default.
func parseLimit(v *int) (int, error) {
	if v == nil {
		return 0, nil
	}
	if *v == 0 {
		return 0, &leaseclient.InvalidError{Field: "limit", Reason: fmt.Sprintf("must be from 1 to %d", leaseclient.MaxPage)}
	}
	return *v, nil
}

// history handles a request for one page of an identity's expired, released and revoked leases,
// newest first.
func (s *Server) history(ctx context.Context, e *exchange) (*Success, error) {
	var in struct {
		leaseclient.Identity
		callFields
		Cursor string `json:"cursor"`
		Limit  *int   `json:"limit"`
	}
	if err := decode(e.body, &in, fieldNames([]string{"request_id", "deadline_at", "cursor", "limit"}, identityFields)...); err != nil {
		return nil, err
	}
	call, err := s.newCall(e, in.callFields, 0)
	if err != nil {
		return nil, err
	}
	id, err := s.authorizeIdentity(e, in.Identity)
	if err != nil {
		return nil, err
	}
	limit, err := parseLimit(in.Limit)
	if err != nil {
		return nil, err
	}
	r := leaseclient.HistoryRequest{Identity: id, Limit: limit, Deadline: call.Deadline}
	filter := []string{"history", id.Canonical()}
	if r.Cursor, err = s.unsealCursor(e.principal.Owner.PrincipalID, in.Cursor, filter...); err != nil {
		return nil, err
	}
	page, err := s.opts.Store.History(ctx, r)
	if err != nil {
		return nil, err
	}
	entries := make([]EndedLease, 0, len(page.Entries))
	for _, x := range page.Entries {
		entries = append(entries, EndedLease{Lease: ViewOf(x.Lease), EndedAt: x.EndedAt, EndedBy: x.EndedBy, Reason: x.Reason, Incident: x.Incident})
	}
	e.event.At = page.Now
	return &Success{Code: leaseclient.CodeListed, Entries: &entries, NextCursor: s.sealCursor(e.principal.Owner.PrincipalID, page.Next, filter...)}, nil
}
