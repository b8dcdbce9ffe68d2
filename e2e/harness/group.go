package harness

import (
	"context"
	"sync"
	"testing"
)

// Group runs parts of one test in concurrent goroutines. t.Fatal stops only the goroutine that
// calls it, so the group cancels Ctx when any part calls t.Fatal, and when the test finishes. Every
// loop in a part must therefore check Ctx.
type Group struct {
	t       testing.TB
	Ctx     context.Context
	cancel  context.CancelFunc
	running sync.WaitGroup
}

// NewGroup returns an empty [Group] for the test t.
func NewGroup(t testing.TB) *Group {
	ctx, cancel := context.WithCancel(t.Context())
	t.Cleanup(cancel)
	return &Group{t: t, Ctx: ctx, cancel: cancel}
}

// Go runs part in a new goroutine. If part calls t.Fatal, the group's context is cancelled.
func (g *Group) Go(part func()) {
	g.running.Go(func() {
		returned := false
		defer func() {
			if !returned {
				g.cancel()
			}
		}()
		part()
		returned = true
	})
}

// Wait waits for all of the group's goroutines, and stops the test if any of them called t.Fatal.
func (g *Group) Wait() {
	g.t.Helper()
	g.running.Wait()
	if g.Ctx.Err() != nil {
		g.t.FailNow()
	}
}

// Async runs f in a new goroutine. The returned function waits for f and returns its result, or
// stops the test if f called t.Fatal.
func Async[T any](t testing.TB, f func() T) (result func() T) {
	done := make(chan T, 1)
	go func() {
		defer close(done)
		done <- f()
	}()
	return func() T {
		t.Helper()
		r, ok := <-done
		if !ok {
			t.FailNow()
		}
		return r
	}
}
