package harness

import (
	"context"
	"sync"
	"testing"
)

// Group runs parts of one test side by side. t.Fatal ends only the goroutine that calls it. So ctx ends
// when a part fails and when the test ends, and every loop of a part must check ctx.
type Group struct {
	t       testing.TB
	Ctx     context.Context
	cancel  context.CancelFunc
	running sync.WaitGroup
}

// NewGroup returns a group of goroutines of a test.
func NewGroup(t testing.TB) *Group {
	ctx, cancel := context.WithCancel(t.Context())
	t.Cleanup(cancel)
	return &Group{t: t, Ctx: ctx, cancel: cancel}
}

// Go starts a part.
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

// Wait waits for all parts, and ends the test if a part has called t.Fatal.
func (g *Group) Wait() {
	g.t.Helper()
	g.running.Wait()
	if g.Ctx.Err() != nil {
		g.t.FailNow()
	}
}

// Async runs f beside the test. The returned function waits for the result of f, and ends the test
// if f has called t.Fatal.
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
