package starintel

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"log"
	"slices"
	"sync"
	"time"
)

// The steps of a target in the server, in their order. A tick begins a round of the timer, and its subject is that round's id.
const (
	accept   Step = "accept"
	recur    Step = "recur"
	record   Step = "record"
	tick     Step = "tick"
	dispatch Step = "dispatch"
)

const timerEvery = 2 * time.Second

// scheduler is the part of the server that accepts and dispatches targets.
type scheduler struct {
	*Server

	mu sync.Mutex
	// dispatches has the message of each target that this process has scheduled.
	dispatches []Message
}

func hashOf(id string) string           { return fmt.Sprintf("%x", sha256.Sum256([]byte(id))) }
func acceptanceOf(target string) string { return "target-acceptance:" + hashOf(target) }

// receive handles the event of a new target.
func (s *scheduler) receive(ctx context.Context, target Message) error {
	if err := s.schedule(ctx, target); err != nil {
		return errors.Join(errNotAccepted, err)
	}
	return nil
}

// schedule accepts a target under a made-up lease, hands it to the timer, and records that. A repetition writes only what is left.
func (s *scheduler) schedule(ctx context.Context, target Message) error {
	id := acceptanceOf(target.ID)
	accepted, err := change(ctx, s.DB, id, func(a *acceptance) (bool, error) {
		if a.Rev != "" {
			return false, nil
		}
		*a = acceptance{ID: id, Target: target.ID, Actor: target.Data.Actor, LeaseID: rand.Text(), Token: 1}
		return true, s.beforeWrite(accept, a)
	})
	if over := accepted.Scheduled && !target.Data.Recurring; err != nil || over {
		return err
	}
	if err := s.setTimer(target, accepted); err != nil || accepted.Scheduled {
		return err
	}
	_, err = change(ctx, s.DB, id, func(a *acceptance) (bool, error) {
		a.Scheduled = true
		return true, s.beforeWrite(record, a)
	})
	return err
}

// beforeWrite gives a write an id, by which the test finds out whether it has arrived.
func (s *scheduler) beforeWrite(step Step, a *acceptance) error {
	id := rand.Text()
	a.Writes = append(a.Writes, id)
	return s.Before(step, a.Target+" "+id)
}

func (s *scheduler) setTimer(target Message, a acceptance) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if slices.ContainsFunc(s.dispatches, func(m Message) bool { return m.ID == target.ID }) {
		return nil
	}
	target.Extensions.EventID, target.Extensions.LeaseID, target.Extensions.Token = "", a.LeaseID, a.Token
	s.dispatches = append(s.dispatches, target)
	if !target.Data.Recurring {
		return nil
	}
	return s.Before(recur, target.ID)
}

// runTimer is the one thread that dispatches all targets. A target's first error ends its schedule.
func (s *scheduler) runTimer() {
	ended := map[string]bool{}
	for range time.Tick(timerEvery) {
		round := rand.Text()
		if s.Before(tick, round) != nil {
			continue
		}
		s.mu.Lock()
		due := slices.DeleteFunc(slices.Clone(s.dispatches), func(m Message) bool { return ended[m.ID] })
		s.mu.Unlock()
		for _, m := range due {
			m.Extensions.Execution = round
			err := errors.Join(s.Before(dispatch, m.ID), s.announce("documents.target.dispatch."+m.Data.Actor, m))
			if err != nil {
				log.Printf("the schedule of %s ends: %v", m.ID, err)
			}
			ended[m.ID] = err != nil || !m.Data.Recurring
		}
	}
}
