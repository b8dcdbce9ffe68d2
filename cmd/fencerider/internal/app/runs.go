package app

import (
	"cmp"
	"context"

	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/journalstore"
	"github.com/starintel/fencerider/proxy/journal"
)

// openRecords returns the function that takes the record of each run; nil in observe mode. Call it before the table of jobs
// exists, so that the journal closes after the table has reported its last lost results.
func (s *sidecar) openRecords() func(jobs.Record) {
	if s.opts.Observe {
		return nil
	}
	about := s.opts.About()
	failed := journal.NewWriter(journal.Options{
		Store: journalstore.New(s.up.store),
		Sidecar: journal.Sidecar{
			Principal: about.Principal,
			Instance:  about.Instance,
			Host:      about.Host,
			PID:       about.PID,
		},
		Scope:     s.ownScope,
		OnDropped: s.metrics.Runs.Dropped,
		Logger:    s.Log,
	})
	s.background(context.Background(), failed.Run)
	return func(r jobs.Record) {
		kind := s.metrics.Runs.Count(r)
		if r.RanksKind() {
			failed.AddTime(kind, r)
		}
		failed.Add(r)
		if s.spans != nil {
			s.spans.Run(r)
		}
	}
}

// ownScope returns an identity without a target that [Parts.localPrincipal] covers.
func (s *sidecar) ownScope() leaseclient.Identity {
	p := s.Policy()
	id := s.identity
	id.TenantID = cmp.Or(id.TenantID, p.FirstTenant())
	id = p.Complete(id)
	id.TargetID = ""
	return id
}
