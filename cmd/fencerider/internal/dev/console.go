package dev

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"
	"time"
	"unicode"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"

	"github.com/starintel/fencerider/leaseclient"
)

// Console prints the human-readable output of `fencerider dev`, for the developer of a worker. It
// is safe for concurrent use.
type Console struct {
	// OnlyTraffic hides observe mode's "would be refused" messages. It is set when there is neither
	// a policy nor a fixed key, because every write would then produce such a message.
	OnlyTraffic bool
	// Tokens, if set, records the fencing token of each lease that the console shows.
	Tokens *TokenRecorder

	mu  sync.Mutex
	out io.Writer
	now func() time.Time
}

// NewConsole returns a console that writes to out.
func NewConsole(out io.Writer, now func() time.Time) *Console { return &Console{out: out, now: now} }

// Print prints one line with a timestamp. It replaces control characters with spaces, because text
// can include names from job messages, which must not be able to control the terminal.
func (c *Console) Print(kind, text string) {
	text = strings.Map(func(r rune) rune {
		if unicode.IsControl(r) {
			return ' '
		}
		return r
	}, text)
	c.mu.Lock()
	defer c.mu.Unlock()
	fmt.Fprintf(c.out, "%s fencerider %-8s %s\n", c.now().Format(time.TimeOnly), kind, text)
}

// announceWaitAfter is how long `fencerider dev` waits for a server before it prints a "waiting
// for" message.
const announceWaitAfter = time.Second

// AnnounceWait prints "waiting for" followed by what, unless the returned function is called within
// one second.
func (c *Console) AnnounceWait(what string) (done func()) {
	timer := time.AfterFunc(announceWaitAfter, func() { c.Print("dev", "waiting for "+what) })
	return func() { timer.Stop() }
}

// Logger returns a logger that prints to the console. It always prints refusals, discarded messages
// and observed traffic. It prints other entries only if level enables them.
func (c *Console) Logger(level zapcore.LevelEnabler) *zap.Logger {
	return zap.New(consoleCore{console: c, level: level})
}

// consoleCore is a [zapcore.Core] that formats log entries as lines on a [Console].
type consoleCore struct {
	console *Console
	level   zapcore.LevelEnabler
	// keyField holds the target_id log field that was added through With, if any. It is printed
	// with every entry.
	keyField []zap.Field
}

// Enabled returns true for all levels, because Write filters entries by their message as well as
// their level.
func (consoleCore) Enabled(zapcore.Level) bool { return true }

// With keeps only the target_id field, which holds the key. Other fields would clutter every line.
func (l consoleCore) With(fields []zap.Field) zapcore.Core {
	if i := slices.IndexFunc(fields, func(f zap.Field) bool { return f.Key == "target_id" }); i >= 0 {
		l.keyField = []zap.Field{fields[i]}
	}
	return l
}

func (consoleCore) Sync() error { return nil }

func (l consoleCore) Check(e zapcore.Entry, checked *zapcore.CheckedEntry) *zapcore.CheckedEntry {
	return checked.AddCore(e, l)
}

func (l consoleCore) Write(e zapcore.Entry, fields []zap.Field) error {
	kind, text, _ := strings.Cut(e.Message, " ")
	switch {
	case kind == "refused":
		kind = "REFUSED"
	case kind == "observed", kind == "discarded":
	case !l.level.Enabled(e.Level), l.console.OnlyTraffic && strings.Contains(text, "would be refused"):
		return nil
	default:
		kind, text = e.Level.String(), e.Message
	}
	var subject []string
	reason := ""
	values := zapcore.NewMapObjectEncoder()
	for _, f := range slices.Concat(l.keyField, fields) {
		err, _ := f.Interface.(error)
		if cause, ok := errors.AsType[*leaseclient.Error](err); ok && f.Key == "cause" {
			reason = fmt.Sprintf(": %s: %s", cause.Code, cause.Public())
		} else if !slices.Contains([]string{"", "adapter", "code", "correlation_id", "lease_id"}, f.Key) {
			f.AddTo(values)
			subject = append(subject, fmt.Sprintf("%s=%v", f.Key, values.Fields[f.Key]))
		}
	}
	if len(subject) > 0 {
		text += " (" + strings.Join(subject, " ") + ")"
	}
	l.console.Print(kind, text+reason)
	return nil
}
