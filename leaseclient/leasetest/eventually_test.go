package leasetest

import (
	"errors"
	"fmt"
	"runtime"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
)

// failure is a test that records the text with which it fails.
type failure struct {
	testing.TB
	text string
}

func (f *failure) Fatalf(format string, args ...any) {
	f.text = fmt.Sprintf(format, args...)
	runtime.Goexit()
}

func TestEventuallyFailsWithTheLastError(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		start := time.Now()
		after := func(d time.Duration) func() error {
			return func() error {
				switch waited := time.Since(start); {
				case waited < time.Second:
					return errors.New("it starts")
				case waited < d:
					return errors.New("it loads")
				}
				return nil
			}
		}
		inTime, late, never := &failure{TB: t}, &failure{TB: t}, &failure{TB: t}
		go Eventually(inTime, "it is up", after(59*time.Second))
		go Eventually(late, "it is up", after(time.Hour))
		go Eventually(never, "it is up", func() bool { return false })
		<-time.After(2 * time.Minute)
		synctest.Wait()
		assert.Empty(t, inTime.text)
		assert.Equal(t, "not within 1m0s: it is up: it loads", late.text)
		assert.Equal(t, "not within 1m0s: it is up", never.text)
	})
}
