package cli

import (
	"cmp"
	"fmt"
	"io"
	"time"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/fence/jobs/timelimit"
	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/leaseclient"
)

// explainDelivery prints how the sidecar would handle a message delivered from a queue. It returns
// errPolicyDenied if the worker wouldn't receive the message, or wouldn't be allowed to acknowledge
// it.
func explainDelivery(w io.Writer, p *policy.Policy, m policy.Delivery, leaseState func(leaseclient.Identity) string) error {
	line := func(name, text string) { printf(w, "%-9s %s\n", name+":", text) }
	either := func(name string, condition bool, yes, no string) {
		if !condition {
			yes = no
		}
		line(name, yes)
	}
	d, err := p.ResolveAck(m)
	if d.Rule == "" && p.AcksFenced(m.Queue) {
		line("rule", fmt.Sprintf("no rule in rabbit.acks matches this kind of job in queue %q", m.Queue))
	} else if d.Rule == "" {
		line("rule", fmt.Sprintf("no rule in rabbit.acks matches queue %q", m.Queue))
	}
	switch onDelivery := p.OnDelivery(m.Queue) && d.Verdict != policy.Off; {
	case err != nil && onDelivery:
		explainRule(w, p, d.Rule)
		line("verdict", "no key was found in the job; "+[...]string{
			policy.Return:     "it is requeued on every delivery",
			policy.Deliver:    "it is delivered to the worker without a lease",
			policy.DeadLetter: "it is rejected, and dead-lettered if the queue has a dead-letter exchange",
		}[d.Unidentified])
		if line("reason", d.Reason); d.Unidentified == policy.Deliver {
			return nil
		}
	case onDelivery:
		explainDecision(w, p, d, leaseState)
		line("acquired", "by the sidecar before it delivers the job, and held until the job is acknowledged")
		if !d.NotBefore.IsZero() {
			line("due", d.NotBefore.Format(time.RFC3339)+"; the job waits without a lease until then")
		}
		if d.MessageLease.LeaseID != "" {
			line("adopts", d.MessageLease.LeaseID+", if that is the key's current lease")
		}
		if d.Dispatch != (policy.DispatchIDs{}) {
			line("ids", "execution "+cmp.Or(d.Dispatch.Execution, "generated")+", trace "+cmp.Or(d.Dispatch.Trace, "generated"))
		}
		either("if busy", d.Requeue, "the job is requeued after FENCERIDER_LEND_WAIT", "the job waits in the sidecar")
		// The sidecar's settings are unknown here, so describe the rule under the defaults.
		if timeouts := (timelimit.Settings{}).RuleFor(d); !timeouts.Hard() {
			line("yields", "the job loses its lease once other jobs have waited for "+
				"its key for "+timeouts.YieldAfter.String()+"; FENCERIDER_JOB_TIMEOUT applies only if it is set")
		}
		if d.MaxRequeues > 0 {
			line("if it fails", fmt.Sprintf("the sidecar rejects the job when its worker has requeued it %d times (max_requeues: %d)",
				d.MaxRequeues+1, d.MaxRequeues))
		}
		if d.AckOnRefusal {
			line("if refused", "the job's acknowledgment is forwarded even after a permanently refused write (on_refusal: ack)")
		}
		if d.WithJob {
			line("retry",
				"the job's retry message and reply are published, but discarded if the attempt lost its lease or must be retried")
		}
		if origin := fence.OriginOfJob(p, d, m.Header); origin != nil {
			line("origin", describeOrigin(origin))
		}
		either("if lost", d.KeepChannel, "the job is requeued", "the job's AMQP channel is closed")
	default:
		if explainDecision(w, p, d, leaseState); d.Verdict != policy.Off {
			line("acquired", "by the worker; the message is delivered immediately, and the verdict applies to its acknowledgement")
		}
	}
	if err != nil {
		return errPolicyDenied
	}
	return nil
}

// describeOrigin describes a job's origin (the lock and fencing token stamped on its message), or
// explains why the job has none.
func describeOrigin(o *fence.JobOrigin) string {
	switch {
	case o.MissingReason != "":
		return "none: " + string(o.MissingReason)
	case o.Token == 0:
		return "none: the message has no valid stamp in " + fence.HeaderLockKey + " and " + fence.HeaderToken
	}
	return fmt.Sprintf("token %d of %s", o.Token, o.LockKey)
}
