package job

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"unicode"
)

const (
	// maxErrorBytes limits the combined length of a reported error's type name and message.
	// maxTypeBytes limits the type name alone.
	maxErrorBytes = 200
	maxTypeBytes  = 100
	// maxWaitingReports limits the number of error reports queued for the sidecar. A longer queue
	// wouldn't help, because the sidecar remembers only this many finished attempts.
	maxWaitingReports = 1024
	// maxUnwrapped limits how many times typeOf unwraps an error while looking for a meaningful
	// type name.
	maxUnwrapped = 100
	// plainType is the type name reported for errors created by [errors.New], [errors.Join] and
	// [fmt.Errorf], whose real type names aren't informative.
	plainType = "error"
)

// failure is the error report that is sent to the sidecar for a failed attempt.
type failure struct {
	LeaseID string `json:"lease_id"`
	Type    string `json:"type"`
	Message string `json:"message"`
}

// ReportError tells the sidecar why the job of ctx failed, so that `fencerider failures` can show
// the reason. It sends the error's type name and the first line of its message, truncated to 200
// bytes in total. Call ReportError once, either before or just after acknowledging or rejecting the
// job.
//
// ReportError doesn't block, so the report may be lost if the process exits immediately afterward.
// It does nothing if err is nil, if the job has no lease or has lost it, or if the sidecar doesn't
// accept error reports.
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

// failureOf builds the error report for err. If one of err's methods panics, which can happen with
// a nil pointer, failureOf returns the fields that it has filled in so far.
func failureOf(lease string, err error) (f failure) {
	defer func() { _ = recover() }()
	f.LeaseID = lease
	f.Type = firstLine(typeOf(err), maxTypeBytes)
	f.Message = firstLine(err.Error(), maxErrorBytes-len(f.Type)-len(": "))
	return f
}

// typeOf returns the name of the first type in err's chain that doesn't come from package errors or
// fmt. If there is no such type, it returns plainType.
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

// firstLine returns the first non-blank line of text, with control characters replaced by spaces,
// truncated to limit bytes.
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
