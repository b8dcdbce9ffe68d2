package session

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence"
)

// The worker may never commit, so an acknowledgement that waited for a commit-ok would end the connection.
func TestAcknowledgementBeforeSelectIsNotPartOfTheTransaction(t *testing.T) {
	t.Parallel()
	s := New(Rules{Deliveries: func(*Channel) Deliveries { return nil }})
	ch := s.Open(1)
	ack := &Message{Ack: true, Accepted: &fence.Accepted{}}
	action, err := s.Acknowledge(1, ack, Admitted)
	require.NoError(t, err)
	require.Equal(t, ActionSend, action)
	s.SelectTransactions(ch)

	s.PrepareSend(Outbound{Channel: ch, Message: ack})

	assert.True(t, ack.EndsWithWrite())
	assert.Zero(t, s.Unconfirmed())
}
