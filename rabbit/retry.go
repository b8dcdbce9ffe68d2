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

// mayPassOnRetry reports whether a refused message may be accepted in the job's next run. A rerun for any other refusal would fail
// for ever. presented is the lease of the refused message, if it had one.
func mayPassOnRetry(err error, presented leaseclient.Ref) bool {
	code := leaseclient.CodeOf(err)
	return code.Info().Retryable || code == leaseclient.CodeLost && presented.LeaseID != ""
}

// messageFingerprint returns a key that is equal for a message and its repetition. It ignores the order of the headers, which differs
// between a client's attempts.
func (l *loop) messageFingerprint(p *settle.Message) string {
	var headers uint32
	p.Props.Headers(func(f wire.Field) { headers += crc32.ChecksumIEEE(f.Raw) })
	return fmt.Sprintf("message %q %q %v %x %x", p.Exchange, p.RoutingKey, l.identityOf(p), headers, sha256.Sum256(p.Body))
}

// identityOf returns the target of a message, or the zero value if the message has none or needs no lease.
func (l *loop) identityOf(p *settle.Message) leaseclient.Identity {
	d, err := l.resolver.askPolicy(p)
	if err != nil {
		return leaseclient.Identity{}
	}
	leaseID := directivesOf(p).lease
	if d.LacksRequiredLeaseID(leaseID) {
		return d.Identity // Choose would count the message as a job's, and could repeat that job
	}
	if ref, err := fence.Choose(l.leases(), d, leaseID); err == nil {
		return ref.Identity
	}
	return d.Identity
}

// recordAccepted tells the jobs that a message goes to the broker. The message may repeat a refused one, or be a job's retry
// or error report.
func (l *loop) recordAccepted(p *settle.Message) {
	l.opts.Jobs.WriteAccepted(func() jobs.AcceptedWrite {
		concerned := l.server.attempts.RelatedKeys(attemptMessageOf(p), l.opts.Policy(), fence.RestrictionOf(l.leases()))
		return jobs.AcceptedWrite{Key: l.messageFingerprint(p), JobKeys: append(concerned, l.identityOf(p))}
	})
}

// describeWrite describes a message for the worker's jobs.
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

// chargeRefused charges a refused message to the jobs that may have sent it.
func (l *loop) chargeRefused(p *settle.Message, adm *admission, err error) {
	fault := jobs.FaultOf(leaseclient.AsError(err).Code)
	l.opts.Jobs.WriteFailed(l.describeWrite(p, adm).Refused(l.opts.Policy(), fault, err))
}

// chargeClosed is chargeRefused for a refusal that closes the channel. After a permanent refusal it also records the message's
// target as the channel's culprit.
func (l *loop) chargeClosed(ch *session.Channel, p *settle.Message, adm *admission, err error) {
	l.chargeRefused(p, adm, err)
	if !mayPassOnRetry(err, adm.ref) {
		key := l.identityOf(p)
		ch.RefusedKey = &key
	}
}

// chargeDropped reports a message that is dropped because the sidecar has closed its channel, so that its job runs again. The
// job that has caused a permanent refusal is excepted, because its next run would be refused, too.
// If that job is not known, each job runs again at most twice; see [jobs.DroppedAfterRefusal].
//
// The sidecar closes a channel when a message without a confirm is refused, and no job runs again for that message.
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
	l.opts.Jobs.WriteFailed(w.Failed(fault, "the message was dropped, since an earlier refusal had closed its channel"))
}

// retryInsteadOfAck discards the worker's ack or reject of jobs that need a rerun, or whose acknowledgement was refused, and holds
// the jobs for their next run. Closing the channel would redeliver them, too. But that also ends the worker's other jobs,
// and makes some workers exit.
// With on_loss: close, and in a transaction with publishes, a refused acknowledgement closes the channel instead.
func (l *loop) retryInsteadOfAck(cmd *command, ch *session.Channel, adm *admission) {
	ackGroup, queue := cmd.ack, zap.String("queue", cmd.ack.Queue)
	switch {
	case ackGroup.NeedsRetry():
		// The job logs the cause when its run ends.
	case leaseclient.CodeOf(adm.err).Info().Retryable && allSentRetryMessage(ackGroup):
		// The job lives on in its copy. Another run would send a second copy, and each of the two would be retried.
		adm.needsNoLease, adm.err = true, nil
		return
	case adm.err != nil && mayPassOnRetry(adm.err, adm.ref) && ackGroup.KeepsChannel() && ackGroup.CanRetry(ch):
		l.recordRefusal("an acknowledgement; its job runs again", "", adm.err, queue)
	default:
		return
	}
	l.ledger.cancel(adm.accepted)
	adm.needsNoLease, adm.accepted, adm.err = true, nil, nil
	if ackGroup.CanRetry(ch) {
		cmd.frame = l.dispatch.HoldForRetry(ackGroup)
		return
	}
	// Only the end of the channel tells the reader of a stream that a job is not done.
	adm.err = &leaseclient.Error{Code: leaseclient.CodeUnavailable, Op: "ack", Detail: "a write of this job was refused"}
}
