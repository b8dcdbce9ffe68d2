// Package change prints the changes of a setup, and leaves them out in a dry run.
package change

import (
	"fmt"
	"io"
	"sync"
	"time"

	"github.com/starintel/fencerider/proxy/display"
)

// Log prints one line for each change.
type Log struct {
	Out    io.Writer
	DryRun bool
	// Server begins each line, unless it is empty.
	Server string
}

// ForServer returns the log for a server's changes.
func (l Log) ForServer(server string) Log {
	l.Server = server + ": "
	return l
}

// Printf prints a line. Servers choose some of its names, so it has no control characters.
func (l Log) Printf(format string, values ...any) {
	prefix := "setup: "
	if l.DryRun {
		prefix = "setup (dry run): "
	}
	fmt.Fprintln(l.Out, prefix+l.Server+display.Printable(fmt.Sprintf(format, values...)))
}

// Do makes a change, unless this is a dry run.
func (l Log) Do(change func() error) error {
	if l.DryRun {
		return nil
	}
	return change()
}

// Apply is [Log.Do], and prints a line unless the change has failed.
func (l Log) Apply(change func() error, format string, values ...any) error {
	err := l.Do(change)
	if err == nil {
		l.Printf(format, values...)
	}
	return err
}

const progressInterval = 10 * time.Second

// ReportWait reports a long wait, until the caller calls done.
func (l Log) ReportWait(subject string) (done func()) {
	ended, start := make(chan struct{}), time.Now()
	var reporter sync.WaitGroup
	reporter.Go(func() {
		for ticks := time.Tick(progressInterval); ; {
			select {
			case <-ticks:
				l.Printf("waiting for %s (%.0f s)", subject, time.Since(start).Seconds())
			case <-ended:
				return
			}
		}
	})
	return func() { close(ended); reporter.Wait() }
}
