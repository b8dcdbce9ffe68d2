package fence

import (
	"errors"

	"github.com/starintel/fencerider/leaseclient"
)

// WriteResult is the result of one write that needed a lease, for metrics and the audit log.
type WriteResult struct {
	// Code is the error code of a refused write, or empty if the write was accepted.
	Code leaseclient.Code
	// Ref is the lease that a refused write was checked against. If no lease was found, Ref may
	// still contain the identity that the policy required and the lease ID that the worker sent.
	Ref leaseclient.Ref
	// Correlation is the correlation ID that was returned to the worker with the refusal, if any.
	Correlation string
	// Observed is set in observe mode, where a write is forwarded even if fencing would refuse it.
	Observed bool
	// Acknowledgement is set if the operation was a message acknowledgement. An acknowledgement
	// needs a lease too, but isn't described to users as a write.
	Acknowledgement bool
}

// ResultOf converts an error from [Choose] or [Gate].Begin into a WriteResult. A nil error means
// that the write was accepted.
func ResultOf(err error) WriteResult {
	v := WriteResult{Code: leaseclient.CodeOf(err)}
	if p, ok := errors.AsType[*refusalError](err); ok {
		v.Ref, v.Correlation = p.ref, p.correlation
	}
	return v
}

// LeaseLostError returns the lease_lost error for a write under a lease that the sidecar already
// knows is lost.
func LeaseLostError(ref leaseclient.Ref) error {
	return withRef(&leaseclient.Error{Code: leaseclient.CodeLost, Op: "begin"}, ref)
}

// refusalError annotates the error of a refused write with the write's lease and a correlation ID.
// It doesn't change the error's text.
type refusalError struct {
	error
	ref         leaseclient.Ref
	correlation string
}

// Correlate attaches a correlation ID to the error of a refused write, unless the error already has
// one. The same ID appears in the response to the worker, the log and the audit log. The error's
// text doesn't change.
func Correlate(err error) error {
	if _, ok := errors.AsType[*refusalError](err); ok {
		return err
	}
	return withRef(err, leaseclient.Ref{})
}

// CorrelationOf returns the correlation ID that is attached to err, or a new ID if there is none.
func CorrelationOf(err error) string {
	if p, ok := errors.AsType[*refusalError](err); ok {
		return p.correlation
	}
	return leaseclient.NewID("corr")
}

func (p *refusalError) Unwrap() error { return p.error }

// withRef annotates the error of a refused write with the write's lease and a new correlation ID.
// It returns nil if err is nil.
func withRef(err error, ref leaseclient.Ref) error {
	if err == nil {
		return nil
	}
	return &refusalError{err, ref, leaseclient.NewID("corr")}
}
