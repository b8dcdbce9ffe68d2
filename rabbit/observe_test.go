package rabbit

import (
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/fence/jobs/timelimit"
	"github.com/starintel/fencerider/fence/observe"
	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/fence/traffic"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/rabbit/wire"
)

// observed is a connection through a sidecar in observe mode. Its gate refuses every commit.
type observed struct {
	*dialogue
	traffic *traffic.Recorder
	logs    *observer.ObservedLogs
	// accepted counts the writes that the fence would accept.
	accepted atomic.Int64
}

// knownLeases has the leases of the targets "held" and "lost", and knows that the second one is lost.
type knownLeases struct{ fence.LeaseTable }

func (knownLeases) Current(ref leaseclient.Ref) error {
	if ref.Identity.TargetID == "lost" {
		return &leaseclient.Error{Code: leaseclient.CodeLost, Op: "observe"}
	}
	return nil
}

// newObserved takes the section "rabbit" of the policy, or "" for no policy.
func newObserved(t *testing.T, section string, mod ...func(*Options)) *observed {
	var p *policy.Policy
	if section != "" {
		p = rabbitPolicy(t, section)
	}
	core, logs := observer.New(zap.WarnLevel)
	o := &observed{traffic: traffic.NewRecorder(traffic.Options{}), logs: logs}
	o.dialogue = newScripted(t, script{policy: p, gate: lostGate(), options: func(to *Options) {
		to.Observe = observe.New(observe.Options{
			Leases: knownLeases{leasesOf("held", "lost")}, Policy: to.Policy, Traffic: o.traffic,
			Timeouts: timelimit.Settings{Timeout: time.Hour}, Now: time.Now, Logger: zap.NewNop(),
		})
		to.Logger, to.Jobs = zap.New(core), &otherJobs{}
		to.OnResult = func(v fence.WriteResult) {
			if v.Code == "" {
				o.accepted.Add(1)
			}
		}
		for _, m := range mod {
			m(to)
		}
	}}).opened()
	return o
}

// recordWouldRefuse returns the kind, the target and the code of each refusal that was logged since the last call.
func (o *observed) wouldRefuse() string {
	var all []string
	for _, line := range o.logs.TakeAll() {
		kind := strings.TrimPrefix(line.Message, "observe mode: allowed this ")
		kind = strings.TrimSuffix(kind, ", which would be refused with fencing enabled")
		if target, ok := line.ContextMap()["target_id"]; ok {
			kind += fmt.Sprint(" for ", target)
		}
		all = append(all, fmt.Sprint(kind, " ", line.ContextMap()["code"]))
	}
	return strings.Join(all, ", ")
}

const jobsByBody = `{rules: [` + byRoutingKey + `], acks: [{queue: jobs, identity: {target_id: "{body.target}"}, acquire: on_delivery}]}`

func TestObserveModePassesEveryMessageUnchanged(t *testing.T) {
	t.Parallel()
	o := newObserved(t, jobsByBody)
	for target, want := range map[string]string{"held": "", "lost": "publish lease_lost", "other": "publish for other lease_lost"} {
		assert.Equal(t, string(message(target)), o.sends(message(target)).bytes())
		assert.Equal(t, want, o.wouldRefuse(), target)
	}
	assert.EqualValues(t, 1, o.accepted.Load(), "accepted writes")
}

func TestObservedJobHasALeaseUntilItEnds(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		end      []byte
		accepted int64
	}{
		"ack":           {ackFrame(1), 2},
		"reject":        {wire.Ack{Tag: 1}.Append(nil, 1, wire.BasicReject), 2},
		"requeue":       {wire.Ack{Tag: 1, Requeue: true}.Append(nil, 1, wire.BasicNack), 1},
		"recover":       {wire.AppendMethod(nil, 1, wire.BasicRecover, []byte{1}), 1},
		"recover-async": {wire.AppendMethod(nil, 1, wire.BasicRecoverAsync, []byte{1}), 1},
	} {
		t.Run(name, func(t *testing.T) {
			o := newObserved(t, jobsByBody)
			assert.Equal(t, "broker basic.consume 1 c jobs", o.sends(consumeFrame("jobs")).String())
			o.delivers("jobs", `{"target": "x"}`, nil)
			assert.Contains(t, o.sends(message("x"), c.end, message("x")).bytes(), string(c.end))
			assert.Equal(t, "publish for x lease_lost", o.wouldRefuse(), "only the second message is too late")
			assert.Equal(t, c.accepted, o.accepted.Load(), "accepted writes")
		})
	}
}

func TestObservedJobEndsWithItsChannel(t *testing.T) {
	t.Parallel()
	for m, frame := range map[wire.Method][]byte{wire.ChannelClose: closeFrame(1), wire.ChannelCloseOK: closeOKFrame(1)} {
		o := newObserved(t, jobsByBody)
		o.sends(openFrame(2), consumeFrame("jobs"))
		o.delivers("jobs", `{"target": "x"}`, nil)
		if m == wire.ChannelCloseOK {
			o.sends(closeFrame(1))
		}
		o.broker.put(frame)
		o.worker.until(m)
		o.sends(publishFrames(2, "", "x", nil))
		assert.Equal(t, "publish for x lease_lost", o.wouldRefuse())
	}
}

func TestObserveModeReportsDeliveriesAndAcknowledgementsThatTheFenceWouldRefuse(t *testing.T) {
	t.Parallel()
	o := newObserved(t, `{acks: [{queue: jobs, identity: {target_id: "{routing_key}"}}]}`)
	o.sends(consumeFrame("jobs"))
	o.delivers("held", "job", nil)
	o.delivers("lost", "job", nil)
	assert.Equal(t, "broker basic.ack 1 1, broker basic.ack 1 2", o.sends(ackFrame(1), ackFrame(2)).String())
	assert.Equal(t, "acknowledgement lease_lost", o.wouldRefuse())
	assert.EqualValues(t, 1, o.accepted.Load(), "accepted writes")

	o = newObserved(t, `{acks: [{queue: jobs, identity: {target_id: "{body.target}"}, acquire: on_delivery, unidentified: return}]}`)
	o.sends(consumeFrame("jobs"))
	o.delivers("jobs", "no target", nil)
	assert.Equal(t, "delivery policy_denied", o.wouldRefuse())
	o.sends(openFrame(2), wire.AppendIdleConsumer(nil, 2, "jobs"))
	assert.Equal(t, "consumer operation_not_fenced", o.wouldRefuse())
}

func TestSamplesHaveThePrefetchAndTheHeadersOfAWorker(t *testing.T) {
	t.Parallel()
	qos := func(n uint16, global bool) []byte { return wire.Qos{Messages: n, Global: global}.Append(nil, 1) }
	for name, c := range map[string]struct {
		settings           []byte
		oneJob, transacted bool
	}{
		"no prefetch":                  {nil, false, false},
		"polling":                      {nil, true, false},
		"one job":                      {qos(1, false), true, false},
		"one job of the channel":       {slices.Concat(qos(5, false), qos(1, true)), true, false},
		"a prefetch that was replaced": {slices.Concat(qos(1, true), qos(5, false)), false, false},
		"transactions":                 {slices.Concat(qos(1, false), methodFrame(1, wire.TxSelect)), true, true},
	} {
		t.Run(name, func(t *testing.T) {
			o := newObserved(t, "")
			receive := o.fetches
			if name != "polling" {
				o.sends(c.settings, consumeFrame("jobs"))
				receive = o.delivers
			}
			for n := range uint64(4) {
				target := wire.AppendIntField(nil, "account_id", int64(70_000+n))
				receive("jobs", "job", target)
				o.sends(messageFrames("results", "result", target, ""), ackFrame(n+1))
			}

			seen := o.traffic.Samples()
			assert.Equal(t, c.oneJob, seen.Usages["jobs"].Prefetch == 1, "a prefetch of 1")
			assert.Equal(t, c.transacted, seen.Queues["jobs"].Jobs[0].Transacted, "transactions")
			assert.Contains(t, seen.Queues["jobs"].Jobs[0].Fields, "header.account_id")
			if !c.transacted { // the worker has not committed its messages
				assert.Contains(t, seen.Writes[0].Writes[0].Fields, "header.account_id")
			}
		})
	}
}
