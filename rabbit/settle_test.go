package rabbit

import (
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/starintel/fencerider/leaseclient/leasetest"
)

func TestRejectedMessageWithoutConfirmsIsLogged(t *testing.T) {
	t.Parallel()
	core, lines := observer.New(zap.WarnLevel)
	s := newSetup(t, func(o *Options) { o.Logger = zap.New(core) })
	full, err := s.direct.QueueDeclare("", false, false, true, false, amqp091.Table{"x-max-length": int32(0), "x-overflow": "reject-publish"})
	if err != nil {
		t.Fatal(err)
	}
	_, ch := s.worker()
	if err := ch.PublishWithContext(t.Context(), "", full.Name, false, false, amqp091.Publishing{}); err != nil {
		t.Fatal(err)
	}
	leasetest.Eventually(t, "the log tells of the message", func() bool { return lines.FilterMessageSnippet("has rejected").Len() == 1 })
	if lines.FilterField(zap.String("commit_id", s.gate.Begun()[0][0].ID)).Len() != 1 {
		t.Errorf("the log does not name the commit: %v", lines.All())
	}
}
