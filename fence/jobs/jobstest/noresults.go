// Package jobstest provides stub implementations of the interfaces in package jobs, for testing the
// CouchDB and RabbitMQ adapters.
package jobstest

import (
	"context"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/fence/jobs/outage"
	"github.com/starintel/fencerider/leaseclient"
)

// NoResults is a no-op [jobs.Results], for testing an adapter whose worker has no jobs.
type NoResults struct{}

// HasJobAtWorker implements [jobs.Results].
func (NoResults) HasJobAtWorker() bool { return false }

// OriginOf implements [jobs.Results].
func (NoResults) OriginOf(leaseclient.Ref, string) fence.JobOrigin { return fence.JobOrigin{} }

// WriteSuperseded implements [jobs.Results].
func (NoResults) WriteSuperseded(leaseclient.Ref, string) {}

// WriteFailed implements [jobs.Results].
func (NoResults) WriteFailed(jobs.FailedWrite) {}

// WriteAccepted implements [jobs.Results].
func (NoResults) WriteAccepted(func() jobs.AcceptedWrite) {}

// AwaitStore implements [jobs.Results].
func (NoResults) AwaitStore(ctx context.Context, call func(context.Context) error) error {
	return call(ctx)
}

// RecentOutage implements [jobs.Results].
func (NoResults) RecentOutage() bool { return false }

// RecordServerWait implements [jobs.Results].
func (NoResults) RecordServerWait(string) func() { return func() {} }

// Health implements [jobs.Results].
func (NoResults) Health() *outage.Health { return &outage.Health{} }
