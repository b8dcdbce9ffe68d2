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

// Console prints lines for the author of a worker. It is safe for concurrent use.
type Console struct {
	// OnlyTraffic hides the refusals of observe mode. Without a policy and a target, every write would get one.
	OnlyTraffic bool
	// Tokens, if set, gets the token of each lease that is shown.
	Tokens *TokenRecorder

	mu  sync.Mutex
	out io.Writer
	now func() time.Time
}

// NewConsole returns a console that writes to out.
func NewConsole(out io.Writer, now func() time.Time) *Console { return &Console{out: out, now: now} }

// Print prints one line. Names come from jobs, so their control characters do not reach the terminal.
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

// announceWaitAfter is how long dev waits for a server without saying so.
const announceWaitAfter = time.Second

// AnnounceWait says what dev waits for, unless the returned function is called within a second.
func (c *Console) AnnounceWait(what string) (done func()) {
	timer := time.AfterFunc(announceWaitAfter, func() { c.Print("dev", "waiting for "+what) })
	return func() { timer.Stop() }
}

// Logger returns a logger that prints refusals, observed traffic, and every other entry from a level on.
func (c *Console) Logger(level zapcore.LevelEnabler) *zap.Logger {
	return zap.New(consoleCore{console: c, level: level})
}

// consoleCore turns entries of the log into lines of a console. It implements [zapcore.Core].
type consoleCore struct {
	console *Console
	level   zapcore.LevelEnabler
	// keyField has the field that names the target of all entries, or nothing.
	keyField []zap.Field
}

// Enabled is true for all levels, since Write chooses by the message.
func (consoleCore) Enabled(zapcore.Level) bool { return true }

// With keeps only the target. Other fields would repeat in every line.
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
	case kind == "saw", kind == "withheld":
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
