package why

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/leaseclient"
)

// maxPages bounds the pages of one listing of leases.
const maxPages = 50

// defaultComponents has the values of the components that an identity may leave out.
var defaultComponents = policy.Pattern{WorkflowName: leaseclient.DefaultComponent, OperationClass: leaseclient.DefaultComponent}

// search returns the identities that a target can have. The store has no index by target alone, so search combines the rules of
// the policy, the settings, the reports, the journal and the listings. guessed is set when a rule leaves components open, or
// there is no rule.
func (in *query) search(ctx context.Context, q Question) (ids []leaseclient.Identity, guessed bool) {
	within := q.Within.Canonical()
	within.TargetID = ""
	patterns, configured := in.patternsOf(q.Text)
	add := func(id leaseclient.Identity) {
		named := id.TargetID != "" && slices.ContainsFunc(patterns, func(p policy.Pattern) bool { return p.TargetID == id.TargetID })
		if named && within.Fits(id) && in.inScope(id) && !slices.Contains(ids, id) {
			ids = append(ids, id)
		}
	}
	for _, s := range in.sidecars {
		for _, item := range s.Items {
			add(item.Identity)
		}
	}
	for _, p := range patterns {
		for _, r := range in.failedRows(ctx, p.TargetID) {
			add(r.Lock)
			add(r.WriteLock)
		}
	}
	// A fixed target has defaults for the components that its settings leave out.
	add(in.Policy().Complete(leaseclient.Identity(within.Or(configured))))
	listed, complete := map[leaseclient.ListRequest]bool{}, true
	for _, p := range patterns {
		p = within.Or(p)
		if id, whole := p.Identity(); whole {
			add(id)
		} else {
			guessed = true
		}
		r := leaseclient.ListRequest{By: leaseclient.ListByProgram, TenantID: p.TenantID, ProgramID: p.ProgramID}
		if p.TargetNamespace != "" {
			r.By, r.TargetNamespace, r.TargetID = leaseclient.ListByTarget, p.TargetNamespace, p.TargetID
		}
		if r.TenantID != "" && r.ProgramID != "" && !listed[r] {
			listed[r], complete = true, complete && in.eachHeld(ctx, r, add)
		}
	}
	if !complete || guessed && !in.eachWithWrites(ctx, add) {
		in.addNote("The search has not covered the whole lease store. The target may have further locks.")
	}
	return ids, guessed
}

// patternsOf returns the patterns of all identities that a key can have, and the pattern that the
// settings give it.
func (e *Explainer) patternsOf(key string) (patterns []policy.Pattern, configured policy.Pattern) {
	patterns = e.Policy().Locks(key)
	configured = policy.Pattern(e.Identity).Canonical().Or(defaultComponents)
	configured.TargetID = leaseclient.ComponentOf(leaseclient.ExpandTarget(key))
	if _, whole := configured.Identity(); whole || len(patterns) == 0 {
		patterns = append(patterns, configured)
	}
	return patterns, configured
}

// searchBySuffix returns the busy targets of the asker whose names end with the words of the question. So "nightly" stands for
// "tasks.nightly", as in `policy suggest`. The targets of other owners are left out, since the asker may not learn their names.
func (in *query) searchBySuffix(q Question) (ids []leaseclient.Identity) {
	within := q.Within.Canonical()
	within.TargetID = ""
	suffix := "." + leaseclient.ComponentOf(q.Text)
	for _, item := range in.visibleItems() {
		id := item.Identity
		if strings.HasSuffix(id.TargetID, suffix) && within.Fits(id) && !slices.Contains(ids, id) {
			ids = append(ids, id)
		}
	}
	return ids
}

// searchContext returns a context with half of the remaining time. The other half is for reading the locks that the search
// finds.
func (in *query) searchContext(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeout(ctx, time.Until(in.deadline)/2)
}

// eachHeld calls add for the active leases of a listing, and reports whether it has seen all.
func (in *query) eachHeld(ctx context.Context, r leaseclient.ListRequest, add func(leaseclient.Identity)) bool {
	ctx, cancel := in.searchContext(ctx)
	defer cancel()
	r.Limit, r.Deadline = leaseclient.MaxPage, in.deadline
	for range maxPages {
		page, err := in.Store.List(ctx, r)
		if err != nil {
			return false
		}
		for _, l := range page.Leases {
			add(l.Identity)
		}
		r.Cursor = page.Next
		if r.Cursor == "" {
			return true
		}
	}
	return false
}

// eachWithWrites calls add for the locks with unfinished or quarantined writes, and reports whether it has seen all.
func (in *query) eachWithWrites(ctx context.Context, add func(leaseclient.Identity)) bool {
	ctx, cancel := in.searchContext(ctx)
	defer cancel()
	shards, err := in.Store.Shards(ctx)
	all := err == nil
	for shard := range shards {
		logs, total, logErr := in.Store.Logged(ctx, shard)
		keys, err := in.Store.Aside(ctx, shard, "", leaseclient.MaxAside)
		all = all && logErr == nil && err == nil && total == len(logs) && len(keys) < leaseclient.MaxAside
		for _, key := range keys {
			l, err := in.Store.LoggedOf(ctx, key)
			logs, all = append(logs, l), all && err == nil
		}
		for _, l := range logs {
			add(l.Identity)
		}
	}
	return all
}
