package audit

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"time"

	"github.com/starintel/fencerider/leaseclient"
)

// Limits and intervals for reading the audit log.
const (
	// maxLineBytes is the maximum length of a line in an audit file. Longer lines are reported as
	// invalid.
	maxLineBytes = 1 << 20
	// pageSize is the number of events to fetch from the audit database per request.
	pageSize = 500
	// followInterval is how often [Reader.Follow] polls the audit file for new events.
	followInterval = 200 * time.Millisecond
)

// Filter selects audit events. An event must match all fields that are set; empty fields match any
// event.
type Filter struct {
	// Since (inclusive) and Until (exclusive) limit the time range of the events.
	Since, Until time.Time
	Type         Type
	Code         leaseclient.Code
	LeaseID      string
	PrincipalID  string
	TenantID     string
	ProgramID    string
	// TargetIDs selects events for any of these keys.
	TargetIDs []string
	// Refused selects only refused requests.
	Refused bool
	// Text selects events whose stored JSON contains this substring.
	Text string
}

// Matches reports whether an event passes the filter. raw is the event's stored JSON.
func (f Filter) Matches(e Event, raw []byte) bool {
	at := time.UnixMilli(int64(e.At))
	same := func(want, have string) bool { return want == "" || want == have }
	inTime := (f.Since.IsZero() || !at.Before(f.Since)) && (f.Until.IsZero() || at.Before(f.Until))
	ofTarget := len(f.TargetIDs) == 0 || slices.Contains(f.TargetIDs, e.TargetID)
	return inTime &&
		same(string(f.Type), string(e.EventType)) && same(string(f.Code), string(e.Code)) && same(f.LeaseID, e.LeaseID) &&
		same(f.PrincipalID, e.PrincipalID) && same(f.TenantID, e.TenantID) && same(f.ProgramID, e.ProgramID) && ofTarget &&
		(!f.Refused || e.Class != leaseclient.AuditAccepted) && (f.Text == "" || bytes.Contains(raw, []byte(f.Text)))
}

// EventFunc is called for each event that matches the filter. Returning an error stops the reader.
type EventFunc func(raw []byte, e Event) error

// InvalidLineFunc is called for each line that isn't a valid audit event. location identifies the
// line, for example "audit.log:17".
type InvalidLineFunc func(location string, err error)

// Reader reads stored audit events from files or a database. It calls its callbacks from a single
// goroutine.
type Reader struct {
	Filter    Filter
	OnEvent   EventFunc
	OnInvalid InvalidLineFunc
	// Latest, if positive, is the number of most recent events that the caller needs. The reader
	// skips older rotated files once it has found that many.
	Latest int
}

// handleLine parses one stored event, and passes it to r.OnEvent if it matches the filter.
func (r *Reader) handleLine(raw []byte, location string) error {
	raw = bytes.TrimSpace(raw)
	if len(raw) == 0 {
		return nil // the file sink's health check writes blank lines
	}
	var e Event
	if err := json.Unmarshal(raw, &e); err != nil || e.EventType == "" {
		r.OnInvalid(location, errors.New("is not a valid audit event"))
		return nil
	}
	if !r.Filter.Matches(e, raw) {
		return nil
	}
	return r.OnEvent(raw, e)
}

// readLines passes each complete line of in to handleLine. from is the number of lines that were
// read earlier, and n is the new total. A final line without a newline isn't processed; rest is its
// length in bytes.
func (r *Reader) readLines(ctx context.Context, in *bufio.Reader, name string, from int) (n, rest int, err error) {
	n = from
	for ctx.Err() == nil {
		raw, err := in.ReadSlice('\n')
		location := name + ":" + strconv.Itoa(n+1)
		switch {
		case errors.Is(err, bufio.ErrBufferFull):
			for errors.Is(err, bufio.ErrBufferFull) {
				_, err = in.ReadSlice('\n')
			}
			r.OnInvalid(location, fmt.Errorf("is longer than %d bytes", maxLineBytes))
			if err != nil {
				return n, 0, nil
			}
			n++
			continue
		case errors.Is(err, io.EOF):
			return n, len(raw), nil
		case err != nil:
			return n, 0, fmt.Errorf("read %s: %w", name, err)
		}
		n++
		if err := r.handleLine(raw, location); err != nil {
			return n, 0, err
		}
	}
	return n, 0, ctx.Err()
}
