package proxy

import (
	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/leaseclient"
)

// columns records which optional table columns the status page shows. A column is hidden if it is
// empty or "default" in every row.
type columns struct {
	LostTarget, LostQueue, LostKind, LostID   bool
	Namespace, Program, Tenant, Actor         bool
	JobKind, JobID, JobLeft, JobWhy, JobWaits bool
	UnleasedKind                              bool
	RefusedTarget, RefusedLease, RefusedToken bool
}

// Columns returns the optional columns that the page shows.
func (v pageView) Columns() (c columns) {
	for _, r := range v.LostResults {
		c.LostTarget = c.LostTarget || r.TargetID != ""
		c.LostQueue = c.LostQueue || r.Queue != ""
		c.LostKind = c.LostKind || r.Kind != ""
		c.LostID = c.LostID || len(r.Jobs) > 1 || len(r.Jobs) == 1 && r.Jobs[0].MessageID != ""
	}
	for _, l := range v.Leases {
		const usual = leaseclient.DefaultComponent
		c.Namespace = c.Namespace || l.Identity.TargetNamespace != usual
		c.Program = c.Program || l.Identity.ProgramID != usual
		c.Tenant = c.Tenant || l.Identity.TenantID != usual
		c.Actor = c.Actor || l.Identity.ActorName != usual
	}
	for _, j := range v.Jobs {
		c.JobKind = c.JobKind || j.Kind != ""
		c.JobID = c.JobID || j.MessageID != ""
		c.JobLeft = c.JobLeft || j.RemainingMS != 0
		c.JobWhy = c.JobWhy || j.Detail != ""
		c.JobWaits = c.JobWaits || j.State == jobs.Waiting
	}
	for _, u := range v.Unleased {
		c.UnleasedKind = c.UnleasedKind || u.Kind != ""
	}
	for _, r := range v.Refusals {
		c.RefusedTarget = c.RefusedTarget || r.TargetID != ""
		c.RefusedLease = c.RefusedLease || r.LeaseID != ""
		c.RefusedToken = c.RefusedToken || r.Token != 0
	}
	return c
}
