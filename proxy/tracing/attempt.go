package tracing

import (
	"cmp"
	"strings"
	"time"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	api "go.opentelemetry.io/otel/trace"

	"github.com/starintel/fencerider/fence/jobs"
)

// ExportAttempt exports a "job" span for a finished attempt. The span omits the job's ID, because
// the ID could reveal the job's key.
func (p *Provider) ExportAttempt(r jobs.Record) {
	if !r.IsAttempt {
		return
	}
	now := time.Now()
	_, span := p.provider.Tracer(tracerName).Start(parentContext(r.Traceparent), "job",
		api.WithTimestamp(now.Add(-r.AtWorker)),
		api.WithSpanKind(api.SpanKindConsumer),
		api.WithAttributes(attributesOf(r)...),
	)
	if hasFailed(r) {
		outcome := string(r.DisplayOutcome())
		span.SetStatus(codes.Error, outcome)
		// Export only the error's type, because its message could contain the job's key.
		span.SetAttributes(attribute.String("error.type", cmp.Or(r.ErrorType, outcome)))
	}
	span.End(api.WithTimestamp(now))
}

// hasFailed reports whether an attempt's span should be marked as an error. A closed channel alone
// doesn't count, because every deploy closes channels.
func hasFailed(r jobs.Record) bool {
	if r.Error != "" {
		return true
	}
	return r.Outcome != jobs.Acknowledged && r.Cause != jobs.ChannelClosed
}

// attributesOf returns the span attributes for an attempt: those required by OpenTelemetry's
// messaging conventions, followed by Fencerider's own.
func attributesOf(r jobs.Record) []attribute.KeyValue {
	return []attribute.KeyValue{
		attribute.String("messaging.system", "rabbitmq"),
		attribute.String("messaging.operation.name", "process"),
		attribute.String("messaging.operation.type", "process"),
		attribute.String("messaging.destination.name", strings.ToValidUTF8(r.Queue, "?")),
		attribute.String("fencerider.job_kind", r.Kind),
		attribute.String("fencerider.outcome", string(r.Outcome)),
		attribute.String("fencerider.cause", r.Cause),
		attribute.Int64("fencerider.waited_ms", r.Waited.Milliseconds()),
		//nolint:gosec // no fencing token is above 2^63
		attribute.Int64("fencerider.fencing_token", int64(r.Token)),
	}
}
