package compare

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

// cancelWait is how long after an acknowledgement a sidecar delays basic.cancel for the deliveries that are in flight.
const cancelWait = 100 * time.Millisecond

// workerStop has the times of a graceful stop, and of the last acknowledgement before it.
type workerStop struct{ at, lastAck time.Time }

// racedWithCancel reports whether a job's first delivery crossed the basic.cancel of a graceful
// stop. Such a job can run out of order (docs/fifo-per-key.md#restarts), because either RabbitMQ
// took the delivery back by itself, or the sidecar couldn't wait for it.
func (o outcome) racedWithCancel(j *job) bool {
	if j.wave.fault != deploy {
		return false
	}
	first, stopping := o.firstDelivery(j), o.firstDelivery(j.wave.struck[0]).to
	tooLate := first.at.After(o.stop.at) && first.at.After(o.stop.lastAck.Add(cancelWait))
	return first.redelivered || first.to == stopping && tooLate
}

// firstDelivery returns the zero value for a job that was never delivered.
func (o outcome) firstDelivery(j *job) delivery {
	i := slices.IndexFunc(o.deliveries, func(d delivery) bool { return d.job == j.number })
	if i < 0 {
		return delivery{}
	}
	return o.deliveries[i]
}

func TestOnlyJobThatRacesWithCancelMayLoseItsPosition(t *testing.T) {
	stopping, standby, stop := consumerID{1, 1}, consumerID{2, 1}, time.Now()
	for name, c := range map[string]struct {
		fault       faultKind
		to          consumerID
		after       time.Duration
		redelivered bool
		excused     bool
	}{
		"before the stop":           {fault: deploy, to: stopping, after: -time.Millisecond},
		"within the sidecar's wait": {fault: deploy, to: stopping, after: cancelWait},
		"after the sidecar's wait":  {fault: deploy, to: stopping, after: cancelWait + 1, excused: true},
		"to the standby":            {fault: deploy, to: standby, after: time.Second},
		"taken back by RabbitMQ":    {fault: deploy, to: standby, after: time.Second, redelivered: true, excused: true},
		"without a stop":            {fault: burst, to: standby, after: time.Second, redelivered: true},
	} {
		w := &wave{fault: c.fault}
		struck, earlier, later := &job{number: 0, wave: w}, &job{number: 1, wave: w}, &job{number: 2, wave: w}
		w.struck = []*job{struck}
		o := outcome{
			starts: []*job{struck, later, earlier},
			stop:   workerStop{at: stop, lastAck: stop},
			deliveries: []delivery{
				{job: 0, to: stopping},
				{job: 1, to: c.to, at: stop.Add(c.after), redelivered: c.redelivered},
				{job: 2, to: standby, at: stop.Add(time.Second)},
			},
		}

		problems := (&scenario{singleActive: true}).overtaken(o)

		assert.Equal(t, c.excused, len(problems) == 0, name)
	}
}
