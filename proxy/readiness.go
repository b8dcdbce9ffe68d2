package proxy

import (
	"context"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/starintel/fencerider/proxy/control"
)

// readinessLogger logs changes in the readiness checks: when a check starts failing, when the cause
// of its failure changes, and when it passes again.
type readinessLogger struct {
	log *zap.Logger
	// servers holds the server checks, whose Explain functions describe a failure for the log.
	servers []Check
	// started is set by the first call to logChanges. That call logs nothing, because a sidecar
	// that has just started isn't expected to be ready.
	started  bool
	failures map[string]checkFailure
	now      func() time.Time
}

// checkFailure records when a readiness check started failing, and the cause that was last logged.
type checkFailure struct {
	since time.Time
	cause string
}

func newReadinessLogger(log *zap.Logger, servers []Check) *readinessLogger {
	return &readinessLogger{log: log, servers: servers, failures: make(map[string]checkFailure), now: time.Now}
}

// logChanges logs the checks that have started or stopped failing since the last call.
func (r *readinessLogger) logChanges(ctx context.Context, checks []control.Check) {
	if !r.started {
		r.started = true
		return
	}
	for _, c := range checks {
		if !c.OK || c.Err != nil {
			r.logFailure(ctx, c)
		} else if f, failing := r.failures[c.Name]; failing {
			delete(r.failures, c.Name)
			r.log.Info("readiness check is passing again", zap.String("check", c.Name),
				zap.Duration("after", r.now().Sub(f.since).Round(time.Millisecond)))
		}
	}
}

// logFailure logs a failed check, unless the check was already failing with the same cause.
func (r *readinessLogger) logFailure(ctx context.Context, c control.Check) {
	cause, remedy := r.explain(ctx, c)
	last, failing := r.failures[c.Name]
	if failing && last.cause == cause || ctx.Err() != nil {
		return
	}
	if !failing {
		last.since = r.now()
	}
	r.failures[c.Name] = checkFailure{last.since, cause}
	message, fields := "not ready", []zap.Field{zap.String("check", c.Name), zap.String("state", c.State)}
	if c.OK {
		message, fields = "the sidecar cannot log in to a server", fields[:1]
	}
	if cause != "" {
		fields = append(fields, zap.String("why", cause))
	}
	if remedy != "" {
		fields = append(fields, zap.String("do", remedy))
	}
	r.log.Warn(message, fields...)
}

// explain returns the cause of a failed check and advice on how to fix it. Either may be empty.
func (r *readinessLogger) explain(ctx context.Context, c control.Check) (cause, remedy string) {
	i := slices.IndexFunc(r.servers, func(s Check) bool { return s.Name == c.Name && s.Explain != nil })
	switch {
	case i >= 0:
		return r.servers[i].Explain(ctx, c.Err)
	case c.Name == "lease":
		return "", "run `fencerider why KEY` to see who holds the lease"
	case c.Err != nil:
		return "", "run `fencerider doctor` to diagnose the problem"
	}
	return "", ""
}
