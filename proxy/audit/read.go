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

// Bounds of reading.
const (
	// maxLineBytes bounds an event as it is read.
	maxLineBytes = 1 << 20
	// pageSize is how many events of a database are asked for at once.
	pageSize = 500
	// followInterval is the pause between two looks at a file that is followed.
	followInterval = 200 * time.Millisecond
)

// Filter says which events are wanted. Empty fields do not restrict anything.
type Filter struct {
	// Since and Until bound the time of an event; Until is not part of it.
	Since, Until time.Time
	Type         Type
	Code         leaseclient.Code
	LeaseID      string
	PrincipalID  string
	TenantID     string
	ProgramID    string
	// TargetIDs are alternatives.
	TargetIDs []string
	// Refused selects only refused requests.
	Refused bool
	// Text is a piece of the event as it is stored.
	Text string
}

// Matches reports whether an event is wanted; raw is its stored form.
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

// EventFunc is told of an event; an error ends the reading.
type EventFunc func(raw []byte, e Event) error

// InvalidLineFunc is called for a line that is no event, with its place, such as "audit.log:17".
type InvalidLineFunc func(location string, err error)

// Reader reads events back. Its functions are called from one goroutine.
type Reader struct {
	Filter    Filter
	OnEvent   EventFunc
	OnInvalid InvalidLineFunc
	// Latest, when set, is how many of the latest events are wanted. Older rotated files are then not read.
	Latest int
}

// handleLine parses and filters one stored line.
func (r *Reader) handleLine(raw []byte, location string) error {
	raw = bytes.TrimSpace(raw)
	if len(raw) == 0 {
		return nil // a sink writes empty lines to test its disk
	}
	var e Event
	if err := json.Unmarshal(raw, &e); err != nil || e.EventType == "" {
		r.OnInvalid(location, errors.New("is no event"))
		return nil
	}
	if !r.Filter.Matches(e, raw) {
		return nil
	}
	return r.OnEvent(raw, e)
}

// readLines reads a stream of lines, and returns how many whole lines it had. It leaves the text behind the last line end, and returns the
// length of that text.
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
