// Package retry implements exponential backoff with jitter. It is internal to Fencerider and may
// change in any version. Other programs must not import it.
package retry

import (
	"context"
	"time"

	"github.com/cenkalti/backoff/v7"
)

// Backoff generates retry delays that start at First and double up to Max. Each delay is shortened
// by a random amount of up to 25%, so that callers that failed together don't retry together.
type Backoff struct {
	First, Max time.Duration
	steps      backoff.ExponentialBackOff
}

// Next returns the delay before the next retry.
func (b *Backoff) Next() time.Duration {
	if b.steps.Multiplier == 0 {
		b.Reset()
	}
	return b.steps.NextBackOff()
}

// Reset restarts the sequence of delays at First.
func (b *Backoff) Reset() {
	// The backoff library applies jitter in both directions. Using 7/8 of each interval, plus or
	// minus 1/7, yields between 75% and 100% of the interval.
	b.steps = backoff.ExponentialBackOff{
		InitialInterval: b.First / 8 * 7, MaxInterval: b.Max / 8 * 7, RandomizationFactor: 1.0 / 7, Multiplier: 2,
	}
}

// Wait sleeps for the next backoff delay. It returns false as soon as ctx is done.
func (b *Backoff) Wait(ctx context.Context) bool { return Sleep(ctx, b.Next()) }

// Sleep sleeps for d, or for one millisecond if d is shorter, so that retry loops can't spin. It
// returns false as soon as ctx is done.
func Sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-time.After(max(d, time.Millisecond)):
	case <-ctx.Done():
	}
	return ctx.Err() == nil
}
