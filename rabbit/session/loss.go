package session

import (
	"cmp"
	"slices"

	"github.com/starintel/fencerider/leaseclient"
)

// Loss is what a lost lease means for one channel.
type Loss struct {
	ID uint16
	// Closes is set when the channel is closed, which puts all of its messages back. Otherwise Back
	// are the worker's tags of the deliveries that go back alone.
	Closes bool
	Back   []uint64
}

// LeaseLost decides about the deliveries for which a lost lease was acquired: each goes back to its
// queue alone, or its channel is closed, as the policy says. A job whose lease has run out in an outage
// stays, and runs again when the worker has answered. With consumers set, the channels are
// also closed on which the worker could get further messages for the lost lease.
func (s *Session) LeaseLost(ref leaseclient.Ref, consumers bool) (all []Loss) {
	fenced := s.rules.FencesAnyAcks()
	for id, ch := range s.channels {
		closes := consumers && !fenced && ch.started > 0
		var back []span
		for _, d := range ch.unacked.spans {
			acquired := d.Job != nil && d.Job.Ref().LeaseID == ref.LeaseID
			switch {
			case consumers && fenced && d.Decision.Identity == ref.Identity, acquired && !d.goesBackAlone():
				closes = true
			case acquired && d.kept != nil && d.Job.Lapsed():
				d.lapsed, ch.held.lapsed = true, true
			case acquired && !d.returned:
				back = append(back, d)
			}
		}
		switch {
		case s.silent(ch):
		case closes:
			all = append(all, Loss{ID: id, Closes: true})
		case len(back) > 0:
			all = append(all, Loss{ID: id, Back: s.takeBack(ch, back)})
		}
	}
	slices.SortFunc(all, func(a, b Loss) int { return cmp.Compare(a.ID, b.ID) })
	return all
}

// goesBackAlone reports whether the channel of a delivery stays open when the lease is lost. A stream
// takes nothing back: only the end of the channel tells its reader that a job is not done.
func (d *Delivery) goesBackAlone() bool {
	return d.Decision.KeepChannel && d.from != nil && !d.from.stream
}

// takeBack puts deliveries of the worker back, and returns their tags. The held deliveries of their
// lines go with them, so that these do not overtake them.
func (s *Session) takeBack(ch *Channel, lost []span) (tags []uint64) {
	keepPlaces(lost)
	for _, d := range lost {
		s.leavesHand(ch, d.Delivery)
		d.returned, tags, ch.held.leaving = true, append(tags, d.tag), append(ch.held.leaving, d)
		ch.held.leaving = append(ch.held.leaving, s.takeLine(ch, d.line)...)
	}
	return tags
}

// takeBackLapsed puts the jobs back that have stayed after an outage, once the worker's answer is not expected any longer.
func (s *Session) takeBackLapsed(ch *Channel) {
	if !ch.held.lapsed {
		return
	}
	var back []span
	ch.held.lapsed = false
	for _, d := range ch.unacked.spans {
		switch {
		case !d.lapsed || d.returned:
		case d.Job.Lapsed():
			ch.held.lapsed = true
		default:
			back = append(back, d)
		}
	}
	s.takeBack(ch, back)
}
