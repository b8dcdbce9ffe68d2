package tracing

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"

	"github.com/starintel/fencerider/fence/jobs"
)

func TestAttemptSpanFollowsMessagingConventions(t *testing.T) {
	for record, errorType := range map[jobs.Record]string{
		{Outcome: jobs.Acknowledged}:                                                    "",
		{Outcome: jobs.Requeued, Cause: jobs.ChannelClosed}:                             "",
		{Outcome: jobs.Requeued}:                                                        "requeued",
		{Outcome: jobs.Repeated, Cause: string(jobs.TimeExceeded)}:                      "repeated",
		{Outcome: jobs.Acknowledged, Error: "KeyError: order-7", ErrorType: "KeyError"}: "KeyError",
	} {
		spans := tracetest.NewSpanRecorder()
		p := &Provider{provider: trace.NewTracerProvider(trace.WithSpanProcessor(spans))}
		record.IsAttempt = true

		p.ExportAttempt(record)

		require.Len(t, spans.Ended(), 1)
		attributes := map[string]string{}
		for _, a := range spans.Ended()[0].Attributes() {
			attributes[string(a.Key)] = a.Value.AsString()
			assert.NotContains(t, a.Value.AsString(), "order-7")
		}
		assert.Equal(t, "rabbitmq", attributes["messaging.system"])
		assert.Equal(t, "process", attributes["messaging.operation.name"])
		assert.Equal(t, errorType, attributes["error.type"])
		assert.Equal(t, errorType != "", spans.Ended()[0].Status().Code == codes.Error)
	}
}
