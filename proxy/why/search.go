package why

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/leaseclient"
)

// maxPages is the maximum number of pages read when listing leases.
const maxPages = 50

// defaultComponents holds the default values of the optional components of a lock identity.
var defaultComponents = policy.Pattern{WorkflowName: leaseclient.DefaultComponent, OperationClass: leaseclient.DefaultComponent}

// search returns the lock identities that the key in q may belong to. The lease store has no index
// by key alone, so search gathers candidates from the policy's rules, the settings, the sidecars'
// reports, the failure journal and lease listings. guessed is set if no rule applies, or if a rule
// leaves some identity components undetermined.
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
	// Try the identity that the key would have as a fixed key. Components that the settings omit
	// take their defaults.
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
		in.addNote("Only part of the lease store could be searched, so the key may have more locks than are shown.")
	}
	return ids, guessed
}

// patternsOf returns patterns for all lock identities that key can belong to. It also returns
// configured, the pattern that results from combining key with the identity settings.
func (e *Explainer) patternsOf(key string) (patterns []policy.Pattern, configured policy.Pattern) {
	patterns = e.Policy().Locks(key)
	configured = policy.Pattern(e.Identity).Canonical().Or(defaultComponents)
	configured.TargetID = leaseclient.ComponentOf(leaseclient.ExpandTarget(key))
	if _, whole := configured.Identity(); whole || len(patterns) == 0 {
		patterns = append(patterns, configured)
	}
	return patterns, configured
}

// searchBySuffix returns the requester's busy locks whose key ends with a dot followed by q.Text.
// For example, "nightly" finds "tasks.nightly", as it does in `fencerider policy suggest`. Keys of
// other owners are skipped, because the requester must not learn their names.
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

// searchContext returns a context that expires after half of the query's remaining time. The other
// half is reserved for reading the locks that the search finds.
func (in *query) searchContext(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeout(ctx, time.Until(in.deadline)/2)
}

// eachHeld calls add for each active lease that list request r returns. It reports whether it read
// the complete list.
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

// eachWithWrites calls add for each lock that has unfinished or quarantined writes. It reports
// whether it was able to list all such locks.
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
