package app

import (
	"cmp"
	"context"

	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/journalstore"
	"github.com/starintel/fencerider/proxy/crashloop"
	"github.com/starintel/fencerider/proxy/journal"
)

// openAttemptRecorders starts the failure journal and the crash loop detector, and returns the
// callbacks that feed them. onAttempt receives the record of each job attempt, and onRetry is
// called when a retry is delivered to the worker. Both are nil in observe mode.
//
// Call it before creating the job table. Components close in reverse order, and the journal must
// still be open when the closing table reports its last dropped results.
func (s *sidecar) openAttemptRecorders() (onAttempt func(jobs.Record), onRetry func(queue, targetID string)) {
	if s.opts.Observe {
		return nil, nil
	}
	crashes := crashloop.NewWatch(crashloop.Options{
		Journal: s.opts.Why.Journal,
		Visible: s.opts.Why.CanSee,
		OnAlert: s.metrics.Alert,
		Logger:  s.Log,
	})
	s.opts.Crashes = crashes
	s.background(context.Background(), crashes.Run) // Stops after the journal's last write.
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
		OnDropped: s.metrics.Attempts.Dropped,
		Logger:    s.Log,
	})
	s.background(context.Background(), failed.Run)
	return func(r jobs.Record) {
		kind := s.metrics.Attempts.Observe(r)
		if r.CountsForKindDuration() {
			failed.AddDuration(kind, r)
		}
		failed.Add(r)
		crashes.Add(r)
		if s.spans != nil {
			s.spans.ExportAttempt(r)
		}
	}, crashes.AddSuspect
}

// ownScope returns a lease identity that the sidecar's own principal ([Parts.localPrincipal]) is
// authorized to access. The identity's key (TargetID) is left empty.
func (s *sidecar) ownScope() leaseclient.Identity {
	p := s.Policy()
	id := s.identity
	id.TenantID = cmp.Or(id.TenantID, p.FirstTenant())
	id = p.Complete(id)
	id.TargetID = ""
	return id
}
