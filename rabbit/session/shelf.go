package session

import (
	"slices"

	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/rabbit/wire"
)

// Memory is the memory of the whole process, as far as jobs use it. The broker sends what the prefetch allows, and a
// connection must go on reading its confirms. So jobs that find no room move out of memory instead of being held back.
type Memory interface {
	// CrowdedByJobs reports whether further jobs should leave memory, and FullOfJobs whether none should be asked for.
	CrowdedByJobs() bool
	FullOfJobs() bool
	// Shelve stores a body outside of memory. It returns nil where the body must stay.
	Shelve(body []byte) Shelved
}

// Shelved is the body of a held delivery outside of memory.
type Shelved interface {
	// Load returns the body. After a failure the owner ends the connection, so that the broker takes the delivery back.
	Load() (body []byte, ok bool)
	Drop()
}

// bodyAt is the place of the first frame of a body, behind the method and the header.
const bodyAt = 2

// smallJob is the size below which a job stays in crowded memory. A file would cost more than it saves.
const smallJob = 16 << 10

func (s *Session) crowded() bool { return s.rules.Memory != nil && s.rules.Memory.CrowdedByJobs() }

func (s *Session) full() bool { return s.rules.Memory != nil && s.rules.Memory.FullOfJobs() }

// JobBytes returns the memory that deliveries take. A held one has its body twice: in its frames, and for the policy.
func (s *Session) JobBytes() int { return 2*(s.heldBytes-s.shelvedBytes) + s.keptBytes }

// shelve moves the body of a held delivery out of memory, while that is crowded.
func (s *Session) shelve(a *Arrival) {
	if a.size < smallJob || !s.crowded() {
		return
	}
	a.shelved = s.rules.Memory.Shelve(a.message.Body)
	if a.shelved != nil {
		a.frames, a.message.Body = slices.Clone(a.frames[:bodyAt]), nil
		s.shelvedBytes += a.bodyBytes()
	}
}

// bodyBytes returns the size of the frames of a delivery's body.
func (a *Arrival) bodyBytes() int { return a.size - len(a.frames[0]) - len(a.frames[1]) }

// whole returns what the policy reads of a held delivery, with its body.
func (a *Arrival) whole() (message policy.Delivery, ok bool) {
	message = a.message
	if a.shelved == nil {
		return message, true
	}
	message.Body, ok = a.shelved.Load()
	return message, ok
}

// unshelve gives a delivery the frames of its body again, and reports whether it has them.
func (s *Session) unshelve(ch *Channel, a *Arrival) bool {
	if a.shelved == nil {
		return true
	}
	body, ok := a.shelved.Load()
	s.dropShelved(a)
	if ok {
		// The frame is cut to the worker's size when it is written.
		a.frames = append(a.frames, wire.AppendFrame(make([]byte, 0, len(body)+wire.Overhead), wire.FrameBody, ch.id, body))
	}
	return ok
}

// dropShelved removes the stored body of a delivery, if it has one.
func (s *Session) dropShelved(a *Arrival) {
	if a.shelved != nil {
		a.shelved.Drop()
		a.shelved = nil
		s.shelvedBytes -= a.bodyBytes()
	}
}
