package rabbit

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"strconv"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/rabbit/session"
	"github.com/starintel/fencerider/rabbit/settle"
	"github.com/starintel/fencerider/rabbit/wire"
)

// Headers of a message with which a worker tells the sidecar how to treat it.
const (
	headerLease      = "x-fencerider-lease"
	headerIdempotent = "x-fencerider-idempotent"
)

// resolveCommand finds the lease of a publish or of an acknowledgement.
func (c *conn) resolveCommand(cmd command, atOnce func() bool) admission {
	var adm admission
	if cmd.ack != nil {
		adm = c.resolveAck(cmd.ack)
	} else {
		adm = c.resolve(cmd.publish, atOnce)
	}
	if c.s.opts.Observe == nil || adm.free {
		return adm
	}
	if adm.err == nil {
		adm.err = c.s.opts.Observe.Current(adm.ref)
	}
	if adm.err != nil {
		c.wouldRefuse(adm.err)
	} else {
		c.s.opts.OnResult(fence.WriteResult{})
	}
	return admission{free: true}
}

// wouldRefuse reports to metrics, audit and log that observe mode passes something on that would be
// refused.
func (c *conn) wouldRefuse(err error) {
	err = fence.Correlate(err)
	v := fence.ResultOf(err)
	v.Observed = true
	c.s.opts.OnResult(v)
	c.log.Warn("observe mode: this would be refused and passes", refusalFields(leaseclient.AsError(err), v.Correlation)...)
}

// askPolicy returns what the policy says about a publish.
func (c *conn) askPolicy(p *settle.Message) (policy.Decision, error) {
	keys, ok := moreKeys(p)
	if !ok {
		return policy.Decision{}, &leaseclient.Error{Code: leaseclient.CodePolicyDenied, Op: "resolve identity", Detail: "CC and BCC must be lists of texts"}
	}
	d, err := c.s.opts.Policy().ResolvePublish(policy.Publish{
		Exchange: p.Exchange, RoutingKey: p.RoutingKey, MoreKeys: keys, Header: session.Headers(p.Props), Body: p.Body,
	})
	if err != nil {
		return d, &leaseclient.Error{Code: leaseclient.CodePolicyDenied, Op: "resolve identity", Detail: d.Reason, Err: err}
	}
	return d, nil
}

// resolve asks the policy which lease a publish needs, and makes its commit. atOnce reports whether
// a lease that another holder has must be refused instead of waited for.
func (c *conn) resolve(p *settle.Message, atOnce func() bool) admission {
	w := wishesOf(p)
	d, err := c.askPolicy(p)
	switch {
	case err != nil:
		return admission{err: err}
	case d.Verdict == policy.Off || d.Verdict == policy.Pass:
		return admission{free: true}
	}
	ctx, noWait := c.ctx, false
	if d.OnWrite {
		// Acquiring a lease may take time, and nothing else bounds it here.
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, c.s.opts.Timeout)
		defer cancel()
		noWait = atOnce()
	}
	ref, release, err := fence.ChooseOrAcquire(ctx, c.leases(), c.s.opts.Pool, d, w.lease, noWait)
	if err != nil {
		return admission{err: err}
	}
	p.Short = d.ShortStamp
	if settle.EffectSize(c.vhost, p) > c.s.opts.MaxEffect {
		return admission{release: release, err: &leaseclient.Error{
			Code: leaseclient.CodeTooLarge, Op: "seal",
			Detail: "a fenced message may have at most " + strconv.Itoa(c.s.opts.MaxEffect) + " bytes with its properties",
		}}
	}
	id, repeatable := leaseclient.NewID("commit"), false
	if mid, _ := p.Props.MessageID(); w.idempotent && mid != "" {
		sum := sha256.Sum256([]byte(ref.LockKey + "\x00" + mid))
		id, repeatable = "commit_"+hex.EncodeToString(sum[:16]), true
	}
	n := settle.Notes{Presence: c.awaitPresence(), Right: c.rightFor(p.Exchange)}
	if !repeatable {
		p.Notes = n
	} // else the effect must be the same each time that the worker sends the message; see naming
	effect := settle.EncodeEffect(c.vhost, p)
	target := p.Exchange + " " + p.RoutingKey
	return admission{ref: ref, repeatable: repeatable, right: n.Right, release: release, commit: leaseclient.Commit{
		ID: id, Kind: leaseclient.KindPublish, Target: target, Effect: effect, TraceID: fence.TraceOf(ref, w.traceparent), Traceparent: w.traceparent,
		Once: !repeatable,
	}}
}

// wishes are what a worker asks for in the headers of a message.
type wishes struct {
	lease      string
	idempotent bool
	// traceparent is passed on unchanged. The stamp takes its trace id from it when the lease has
	// none.
	traceparent string
}

// wishesOf reads the wishes of a message.
func wishesOf(p *settle.Message) wishes {
	var w wishes
	p.Props.Headers(func(f wire.Field) {
		switch f.Key {
		case headerLease:
			w.lease, _ = f.Text()
		case fence.HeaderTraceparent:
			w.traceparent, _ = f.Text()
		case headerIdempotent:
			w.idempotent = f.True()
		}
	})
	return w
}

// moreKeys returns the routing keys of the headers CC and BCC, by which RabbitMQ routes a message,
// too. ok is false when one of the headers is not a list of texts.
func moreKeys(p *settle.Message) (keys []string, ok bool) {
	ok = true
	p.Props.Headers(func(f wire.Field) {
		if f.Key == "CC" || f.Key == "BCC" {
			k, texts := f.Texts()
			ok = ok && texts
			keys = append(keys, k...)
		}
	})
	return keys, ok
}
