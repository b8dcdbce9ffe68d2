package job

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"unicode"
)

const (
	// maxErrorBytes bounds the type and the message of an error together, and maxTypeBytes the type.
	maxErrorBytes = 200
	maxTypeBytes  = 100
	// maxWaitingReports bounds the reports that wait for the sidecar, which remembers no more ended runs.
	maxWaitingReports = 1024
	// maxUnwrapped bounds the search for the type of an error.
	maxUnwrapped = 100
	// plainType stands for the types of [errors.New], [errors.Join] and [fmt.Errorf], which say nothing.
	plainType = "error"
)

// failure is the error of a run, as the sidecar hears it.
type failure struct {
	LeaseID string `json:"lease_id"`
	Type    string `json:"type"`
	Message string `json:"message"`
}

// ReportError tells the sidecar why the job of ctx has failed, so that `fencerider failures` can show it. The sidecar hears the
// error's type and its first line, at most 200 bytes. Call ReportError once, before or just after the job's ack or reject.
//
// ReportError never waits, so a process that exits at once may lose the report. It does nothing for a nil error, for a job that
// is lost or has no lease, and beside a sidecar that takes no errors.
func ReportError(ctx context.Context, err error) {
	a := attemptOf(ctx)
	if err == nil || a.lease == "" || a.lossReason() != "" {
		return
	}
	listenerOf(a.lease).report(failureOf(a.lease, err))
}

func (l *listener) report(f failure) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.takesErrors {
		l.send(request{Failed: &f})
	}
}

// failureOf describes an error. If a method of the error panics, as that of a nil pointer does, the rest is left out.
func failureOf(lease string, err error) (f failure) {
	defer func() { _ = recover() }()
	f.LeaseID = lease
	f.Type = firstLine(typeOf(err), maxTypeBytes)
	f.Message = firstLine(err.Error(), maxErrorBytes-len(f.Type)-len(": "))
	return f
}

// typeOf returns the first type in the chain of an error that is no plain one.
func typeOf(err error) string {
	for range maxUnwrapped {
		if err == nil {
			break
		}
		name := strings.TrimPrefix(fmt.Sprintf("%T", err), "*")
		if !strings.HasPrefix(name, "errors.") && !strings.HasPrefix(name, "fmt.") {
			return name
		}
		err = errors.Unwrap(err)
	}
	return plainType
}

// firstLine returns the first line that has text, without control characters, in at most limit bytes.
func firstLine(text string, limit int) string {
	const ellipsis = "..."
	text, _, _ = strings.Cut(strings.TrimSpace(text), "\n")
	text = strings.TrimSpace(strings.Map(func(r rune) rune {
		if unicode.IsControl(r) {
			return ' '
		}
		return r
	}, text))
	if len(text) <= limit {
		return text
	}
	return strings.ToValidUTF8(text[:limit-len(ellipsis)], "") + ellipsis
}
