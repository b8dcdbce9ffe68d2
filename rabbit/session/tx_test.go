package session

import (
	"testing"

	"github.com/starintel/fencerider/fence"
)

// TestLostTransactionIsSettledOnce: the last message of a transaction also stands for its
// tx.commit, and is given up once all the same.
func TestLostTransactionIsSettledOnce(t *testing.T) {
	s := New(Rules{})
	ch := s.Open(1)
	if way, refusal := s.SelectTransactions(ch); way != Sends {
		t.Fatal(refusal)
	}
	m := &Message{Accepted: &fence.Accepted{}, Ack: true}
	s.Add(ch, m)
	s.Lose()
	for _, o := range []Outbound{{Channel: ch, Message: m}, {Channel: ch, Step: Commits, Due: m}} {
		if p := s.Place(o); p.Held != nil {
			s.Unsent([]*Message{p.Held})
		}
	}
	if all := s.End(); len(all) != 1 {
		t.Errorf("%d messages are settled", len(all))
	}
}
