package rabbit

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"hash/crc32"

	"go.uber.org/zap"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/rabbit/session"
	"github.com/starintel/fencerider/rabbit/settle"
	"github.com/starintel/fencerider/rabbit/wire"
)

// mayPassOnRetry reports whether a refused message could be accepted if its job were retried. For
// any other refusal, every retry would fail in the same way. presented is the lease that the
// message was submitted under, if any.
func mayPassOnRetry(err error, presented leaseclient.Ref) bool {
	code := leaseclient.CodeOf(err)
	return code.Info().Retryable || code == leaseclient.CodeLost && presented.LeaseID != ""
}

// messageFingerprint returns a string that is the same for a message and any resend of it. It
// ignores header order, which can differ each time a client sends the message.
func (l *loop) messageFingerprint(p *settle.Message) string {
	var headers uint32
	p.Props.Headers(func(f wire.Field) { headers += crc32.ChecksumIEEE(f.Raw) })
	return fmt.Sprintf("message %q %q %v %x %x", p.Exchange, p.RoutingKey, l.identityOf(p), headers, sha256.Sum256(p.Body))
}

// identityOf returns the identity (the key and its qualifiers) that a message is fenced under, or
// the zero value if the message has no key or needs no lease.
func (l *loop) identityOf(p *settle.Message) leaseclient.Identity {
	d, err := l.resolver.askPolicy(p)
	if err != nil {
		return leaseclient.Identity{}
	}
	leaseID := directivesOf(p).lease
	if d.LacksRequiredLeaseID(leaseID) {
		return d.Identity // Choose would attribute the message to a job, and might retry that job
	}
	if ref, err := fence.Choose(l.leases(), d, leaseID); err == nil {
		return ref.Identity
	}
	return d.Identity
}

// recordAccepted tells the job scheduler that a message is being sent to the broker. The scheduler
// needs to know because the message may be a resend of a refused message, or a job's retry message
// or error report.
func (l *loop) recordAccepted(p *settle.Message) {
	l.opts.Jobs.WriteAccepted(func() jobs.AcceptedWrite {
		m := attemptMessageOf(p)
		concerned := l.server.attempts.RelatedKeys(m, l.opts.Policy(), fence.RestrictionOf(l.leases()))
		return jobs.AcceptedWrite{
			Key: l.messageFingerprint(p), JobKeys: append(concerned, l.identityOf(p)),
			MessageID: policy.Delivery{MessageID: m.MessageID, Header: m.Header}.ID(), Body: m.Body,
		}
	})
}

// describeWrite describes a message as a [jobs.Write], so that the scheduler can work out which job
// sent it.
func (l *loop) describeWrite(p *settle.Message, adm *admission) jobs.Write {
	w := jobs.Write{
		Decision: adm.decision, Lease: adm.ref, Leases: l.leases(),
		SentLeaseID: directivesOf(p).lease, Key: l.messageFingerprint(p), Creates: true,
	}
	if rulesNotAsked := w.Decision == (policy.Decision{}); rulesNotAsked {
		w.Decision, _ = l.resolver.askPolicy(p)
	}
	w.Lease.Identity = cmp.Or(w.Lease.Identity, l.identityOf(p))
	return w
}

// chargeRefused records a refused message as a failed write of the jobs that may have sent it.
func (l *loop) chargeRefused(p *settle.Message, adm *admission, err error) {
	fault := jobs.FaultOf(leaseclient.AsError(err).Code)
	l.opts.Jobs.WriteFailed(l.describeWrite(p, adm).Refused(l.opts.Policy(), fault, err))
}

// chargeClosed is like chargeRefused, for a refusal that closes the channel. If the refusal is
// permanent, it also saves the message's key in ch.RefusedKey, for [loop.chargeDropped].
func (l *loop) chargeClosed(ch *session.Channel, p *settle.Message, adm *admission, err error) {
	l.chargeRefused(p, adm, err)
	if !mayPassOnRetry(err, adm.ref) {
		key := l.identityOf(p)
		ch.RefusedKey = &key
	}
}

// chargeDropped records a failed write for a message that is dropped because an earlier refusal
// closed its channel. As a result, the message's job is retried. The sidecar closes a channel if it
// refuses a message that has no confirms and no job will be retried for that message.
//
// If the earlier refusal was permanent, the job that caused it isn't retried, because it would only
// be refused again. If that job can't be identified, each job is retried at most twice; see
// [jobs.DroppedAfterRefusal].
func (l *loop) chargeDropped(ch *session.Channel, p *settle.Message, d policy.Decision) {
	if ch == nil || !ch.Refused() {
		return
	}
	var unknown leaseclient.Identity
	w, fault := l.describeWrite(p, &admission{decision: d}), jobs.Refused
	switch refusedKey := ch.RefusedKey; {
	case refusedKey == nil:
	case *refusedKey == unknown || w.Lease.Identity == unknown:
		fault = jobs.DroppedAfterRefusal
	case *refusedKey == w.Lease.Identity:
		fault = jobs.Permanent
	}
	l.opts.Jobs.WriteFailed(w.Failed(fault, "the message was dropped because an earlier refusal had closed its channel"))
}

// retryInsteadOfAck discards the worker's ack or reject, and holds its jobs in the sidecar for
// their next attempt. It does so if the jobs must be retried, or if the gate refused the ack or
// reject.
//
// Closing the channel would also redeliver the jobs, but it would interrupt the worker's other
// jobs, and makes some workers exit. A refused acknowledgement does close the channel in two cases:
// under on_loss: close, and in a transaction with publishes.
func (l *loop) retryInsteadOfAck(cmd *command, ch *session.Channel, adm *admission) {
	ackGroup, queue := cmd.ack, zap.String("queue", cmd.ack.Queue)
	switch {
	case ackGroup.NeedsRetry():
		// Nothing to log here: the job logs the cause of the retry when the attempt ends.
	case leaseclient.CodeOf(adm.err).Info().Retryable && allSentRetryMessage(ackGroup):
		// The job has already published a retry message, so let the acknowledgement through.
		// Retrying the job would publish a second retry message, and both would run.
		adm.needsNoLease, adm.err = true, nil
		return
	case adm.err != nil && mayPassOnRetry(adm.err, adm.ref) && ackGroup.KeepsChannel() && ackGroup.CanRetry(ch):
		l.recordRefusal("an acknowledgement; the job will be retried", "", adm.err, queue)
	default:
		return
	}
	l.ledger.cancel(adm.accepted)
	adm.needsNoLease, adm.accepted, adm.err = true, nil, nil
	if ackGroup.CanRetry(ch) {
		cmd.frame = l.dispatch.HoldForRetry(ackGroup)
		return
	}
	// The job can't be held for a retry, so close the channel. That is the only way to tell a
	// stream consumer that the job didn't complete.
	adm.err = &leaseclient.Error{Code: leaseclient.CodeUnavailable, Op: "ack", Detail: "the job cannot be acknowledged " +
		"because one of its writes was refused"}
}
