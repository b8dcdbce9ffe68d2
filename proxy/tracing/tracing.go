// Package tracing exports OpenTelemetry spans for fenced writes and job attempts. It is disabled
// unless an endpoint is configured.
//
// Writes are traced by wrapping the [fence.Gate]. Each commit produces up to three spans: "begin"
// covers the request to the lease store, "upstream" lasts from when the commit is accepted until
// its outcome is known, and "end" records the outcome. The spans join the trace in the worker's
// traceparent header, or start a new trace if there is none.
//
// Each job attempt produces a "job" span in the trace of the job's message.
//
// Tracing never delays a write or affects whether it is accepted. Spans are dropped if the exporter
// can't keep up.
//
// # Limits
//
//   - An acknowledgement that is committed as part of releasing its job's lease has no span.
package tracing

import (
	"context"
	"fmt"
	"net/url"
	"sync"
	"time"

	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/exporters/otlp/otlptrace/otlptracehttp"
	"go.opentelemetry.io/otel/propagation"
	"go.opentelemetry.io/otel/sdk/resource"
	"go.opentelemetry.io/otel/sdk/trace"
	api "go.opentelemetry.io/otel/trace"
	"go.uber.org/zap"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/leaseclient"
)

// Options configure [New].
type Options struct {
	// Endpoint is the base URL of an OTLP/HTTP collector, such as http://127.0.0.1:4318.
	Endpoint *url.URL
	// Ratio is the fraction of traces to sample, from 0 to 1. It applies only if the worker sends
	// no traceparent with a sampling decision.
	Ratio float64
	// Version and Instance identify this sidecar in exported spans.
	Version, Instance string
	// Logger receives export errors, at debug level.
	Logger *zap.Logger
}

// exportTimeout is the timeout for each export of spans. shutdownTimeout is the timeout for the
// final export at shutdown.
const (
	exportTimeout   = 5 * time.Second
	shutdownTimeout = 500 * time.Millisecond
)

// tracerName is the OpenTelemetry instrumentation scope of all spans.
const tracerName = "github.com/starintel/fencerider"

// Provider creates spans and exports them to an OpenTelemetry collector.
type Provider struct {
	provider *trace.TracerProvider
}

// New returns a Provider without connecting to the collector. Spans that can't be delivered later
// are dropped.
func New(o Options) (*Provider, error) {
	exporter, err := otlptracehttp.New(context.Background(),
		otlptracehttp.WithEndpointURL(o.Endpoint.JoinPath("/v1/traces").String()),
		otlptracehttp.WithTimeout(exportTimeout))
	if err != nil {
		return nil, fmt.Errorf("create the OpenTelemetry trace exporter: %w", err)
	}
	// Replace OpenTelemetry's process-wide error handler, which would otherwise write to stderr.
	otel.SetErrorHandler(otel.ErrorHandlerFunc(func(err error) { o.Logger.Debug("cannot export trace spans", zap.Error(err)) }))
	return &Provider{provider: trace.NewTracerProvider(
		trace.WithBatcher(exporter, trace.WithExportTimeout(exportTimeout)),
		trace.WithSampler(trace.ParentBased(trace.TraceIDRatioBased(o.Ratio))),
		trace.WithResource(resource.NewSchemaless(
			attribute.String("service.name", "fencerider"), attribute.String("service.version", o.Version), attribute.String("service.instance.id", o.Instance),
		)),
	)}, nil
}

// Close flushes the queued spans, waiting at most shutdownTimeout, and shuts down the provider.
func (p *Provider) Close() {
	ctx, cancel := context.WithTimeout(context.Background(), shutdownTimeout)
	defer cancel()
	// Ignore the error, because losing the last few spans is harmless.
	_ = p.provider.Shutdown(ctx)
}

// Gate returns a [fence.Gate] that forwards to next and traces each commit.
func (p *Provider) Gate(next fence.Gate) fence.Gate {
	return &gate{next: next, tracer: p.provider.Tracer(tracerName)}
}

// gate is a [fence.Gate] that wraps another gate and traces its commits.
type gate struct {
	next   fence.Gate
	tracer api.Tracer
	// open maps each accepted, unfinished commit (*fence.Accepted) to its openSpans.
	open sync.Map
}

var _ fence.Gate = (*gate)(nil)

// parentContext returns a context that makes new spans children of the given W3C traceparent. If
// traceparent is empty or invalid, the spans start a new trace.
func parentContext(traceparent string) context.Context {
	return propagation.TraceContext{}.Extract(context.Background(), propagation.MapCarrier{fence.HeaderTraceparent: traceparent})
}

// Begin implements [fence.Gate].
func (g *gate) Begin(ctx context.Context, ref leaseclient.Ref, commits []leaseclient.Commit) ([]*fence.Accepted, error) {
	start := time.Now()
	as, err := g.next.Begin(ctx, ref, commits)
	now := time.Now()
	for i, c := range commits {
		in, span := g.tracer.Start(parentContext(c.Traceparent), "begin", api.WithTimestamp(start), api.WithSpanKind(api.SpanKindClient), api.WithAttributes(
			attribute.String("fencerider.kind", string(c.Kind)), attribute.String("fencerider.commit_id", c.ID),
			attribute.String("fencerider.lease_id", ref.LeaseID),
			//nolint:gosec // no fencing token is above 2^63
			attribute.Int64("fencerider.fencing_token", int64(ref.Token)),
		))
		if err != nil {
			span.SetStatus(codes.Error, string(leaseclient.CodeOf(err)))
		}
		span.End(api.WithTimestamp(now))
		if err != nil || !span.SpanContext().IsSampled() {
			continue
		}
		// If the commit's outcome is already known from an earlier request, it won't be sent
		// upstream and End won't be called, so it needs no more spans.
		if _, ended := as[i].Prior(); !ended {
			_, upstream := g.tracer.Start(in, "upstream", api.WithTimestamp(now), api.WithSpanKind(api.SpanKindClient),
				api.WithAttributes(attribute.String("fencerider.commit_id", c.ID)))
			g.open.Store(as[i], openSpans{in, upstream})
		}
	}
	return as, err
}

// openSpans holds the tracing state of a commit that has been accepted but has no outcome yet.
type openSpans struct {
	in       context.Context //nolint:containedctx // the parent of later spans
	upstream api.Span
}

// endSpans finishes a commit's "upstream" span and records an "end" span with the outcome. It does
// nothing if the commit isn't being traced.
func (g *gate) endSpans(a *fence.Accepted, outcome string) {
	v, ok := g.open.LoadAndDelete(a)
	if !ok {
		return
	}
	o, _ := v.(openSpans)
	o.upstream.SetAttributes(attribute.String("fencerider.outcome", outcome))
	if outcome != string(leaseclient.OutcomeConfirmed) {
		o.upstream.SetStatus(codes.Error, outcome)
	}
	o.upstream.End()
	_, end := g.tracer.Start(o.in, "end",
		api.WithAttributes(attribute.String("fencerider.commit_id", a.Commit.ID), attribute.String("fencerider.outcome", outcome)))
	end.End()
}

// End implements [fence.Gate].
func (g *gate) End(a *fence.Accepted, outcome leaseclient.Outcome) {
	g.endSpans(a, string(outcome))
	g.next.End(a, outcome)
}

// Abandon implements [fence.Gate].
func (g *gate) Abandon(as ...*fence.Accepted) *fence.Settlement {
	for _, a := range as {
		g.endSpans(a, "abandoned")
	}
	return g.next.Abandon(as...)
}
