// Package change applies and prints the changes that `fencerider setup` makes. In a dry run, it
// prints the changes without applying them.
package change

import (
	"fmt"
	"io"
	"sync"
	"time"

	"github.com/starintel/fencerider/proxy/display"
)

// Log applies setup changes and prints one line for each.
type Log struct {
	Out    io.Writer
	DryRun bool
	// Server is an optional prefix for every line, such as "Valkey: ".
	Server string
}

// ForServer returns a copy of the log that prefixes every line with the server's name.
func (l Log) ForServer(server string) Log {
	l.Server = server + ": "
	return l
}

// Printf prints one line. It sanitizes control characters, because some of the values are names
// that come from a server.
func (l Log) Printf(format string, values ...any) {
	prefix := "setup: "
	if l.DryRun {
		prefix = "setup (dry run): "
	}
	fmt.Fprintln(l.Out, prefix+l.Server+display.Printable(fmt.Sprintf(format, values...)))
}

// Do calls change and returns its error. In a dry run, it does nothing.
func (l Log) Do(change func() error) error {
	if l.DryRun {
		return nil
	}
	return change()
}

// Apply calls change like [Log.Do], and prints the formatted line unless change fails.
func (l Log) Apply(change func() error, format string, values ...any) error {
	err := l.Do(change)
	if err == nil {
		l.Printf(format, values...)
	}
	return err
}

const progressInterval = 10 * time.Second

// ReportWait prints a "waiting for" progress line every 10 seconds until the caller calls done.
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
