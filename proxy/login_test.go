package proxy

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"
)

func TestLoginIsTriedRarelyAndFollowsTheServer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var l Login
		for i, step := range []struct {
			refuses, want bool
			err           error
			most          int
		}{{true, true, nil, 4}, {false, true, errors.New("no answer"), 31}, {false, false, nil, 2}, {true, true, nil, 4}} {
			tries, got := 0, false
			l.Try = func(context.Context) (bool, error) { tries++; return step.refuses, step.err }
			for range 61 {
				got = l.check(t.Context()) != nil
				time.Sleep(time.Second)
			}
			if got != step.want || tries > step.most {
				t.Errorf("minute %d: refused is %v after %d tries", i, got, tries)
			}
		}
	})
}
