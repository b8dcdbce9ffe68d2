// Package tracing exports the steps of a fenced write as OpenTelemetry spans. It is
// off unless an endpoint is configured.
//
// The package wraps the gate. Each commit gets a span "begin" for the request to the
// lease store, "upstream" from the acceptance until the outcome is known, and "end"
// with the outcome. They belong to the trace in the worker's traceparent, or to a new
// one. Tracing never delays a write or decides about one: spans that the exporter
// cannot take are dropped. Each run of a job gets a span "job", in the trace of its message.
//
// # Limits
//
//   - An acknowledgement that is part of its job's release has no span.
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
	// Endpoint takes OTLP over HTTP, such as http://127.0.0.1:4318.
	Endpoint *url.URL
	// Ratio is the share of traces that are exported if the worker's traceparent does not decide that; 1 means all.
	Ratio float64
	// Version and Instance name this sidecar.
	Version, Instance string
	// Logger gets failed exports, at level debug.
	Logger *zap.Logger
}

// exportTimeout bounds one export, and shutdownTimeout the last one at shutdown.
const (
	exportTimeout   = 5 * time.Second
	shutdownTimeout = 500 * time.Millisecond
)

// tracerName names the source of all spans.
const tracerName = "github.com/starintel/fencerider"

// Provider exports spans.
type Provider struct {
	provider *trace.TracerProvider
}

// New returns a provider. It does not connect. Spans that cannot be delivered are
// dropped.
func New(o Options) (*Provider, error) {
	exporter, err := otlptracehttp.New(context.Background(),
		otlptracehttp.WithEndpointURL(o.Endpoint.JoinPath("/v1/traces").String()),
		otlptracehttp.WithTimeout(exportTimeout))
	if err != nil {
		return nil, fmt.Errorf("create the exporter of spans: %w", err)
	}
	// The library keeps one handler for the process and would write to standard error.
	otel.SetErrorHandler(otel.ErrorHandlerFunc(func(err error) { o.Logger.Debug("spans were not exported", zap.Error(err)) }))
	return &Provider{provider: trace.NewTracerProvider(
		trace.WithBatcher(exporter, trace.WithExportTimeout(exportTimeout)),
		trace.WithSampler(trace.ParentBased(trace.TraceIDRatioBased(o.Ratio))),
		trace.WithResource(resource.NewSchemaless(
			attribute.String("service.name", "fencerider"), attribute.String("service.version", o.Version), attribute.String("service.instance.id", o.Instance),
		)),
	)}, nil
}

// Close exports the queued spans, for a limited time, and stops the provider.
func (p *Provider) Close() {
	ctx, cancel := context.WithTimeout(context.Background(), shutdownTimeout)
	defer cancel()
	// Nothing depends on the last spans.
	_ = p.provider.Shutdown(ctx)
}

// Gate wraps a gate so that its commits are traced.
func (p *Provider) Gate(next fence.Gate) fence.Gate {
	return &gate{next: next, tracer: p.provider.Tracer(tracerName)}
}

// gate traces the commits of another gate.
type gate struct {
	next   fence.Gate
	tracer api.Tracer
	// open holds the spans of accepted commits.
	open sync.Map
}

var _ fence.Gate = (*gate)(nil)

// parentContext is the trace that a commit or a run belongs to.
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
		// A commit with a prior outcome is never sent or ended, so it gets no further
		// span.
		if _, ended := as[i].Prior(); !ended {
			_, upstream := g.tracer.Start(in, "upstream", api.WithTimestamp(now), api.WithSpanKind(api.SpanKindClient),
				api.WithAttributes(attribute.String("fencerider.commit_id", c.ID)))
			g.open.Store(as[i], openSpans{in, upstream})
		}
	}
	return as, err
}

// openSpans holds the spans of an accepted commit that has not ended.
type openSpans struct {
	in       context.Context //nolint:containedctx // the parent of later spans
	upstream api.Span
}

// endSpans ends the spans of a commit.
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
