package fence

import (
	"errors"

	"github.com/starintel/fencerider/leaseclient"
)

// WriteResult is the result of one write that needed a lease, for metrics and audit.
type WriteResult struct {
	// Code is empty for a write that was accepted.
	Code leaseclient.Code
	// Ref is the lease that a refused write presented. Without a lease, it may still have the
	// identity that the policy asked for, and the lease id that the worker named.
	Ref leaseclient.Ref
	// Correlation is the id that the worker got with the refusal, if any.
	Correlation string
	// Observed is set in observe mode, in which the write passes even if it would be refused.
	Observed bool
	// Acknowledgement is set for the acknowledgement of a message. It needs a lease, but people do not call it a write.
	Acknowledgement bool
}

// ResultOf converts an error of [Choose] or [Gate].Begin to a result. nil means accepted.
func ResultOf(err error) WriteResult {
	v := WriteResult{Code: leaseclient.CodeOf(err)}
	if p, ok := errors.AsType[*refusalError](err); ok {
		v.Ref, v.Correlation = p.ref, p.correlation
	}
	return v
}

// LeaseLostError returns the refusal of a write under a lease that the sidecar knows to be lost.
func LeaseLostError(ref leaseclient.Ref) error {
	return withRef(&leaseclient.Error{Code: leaseclient.CodeLost, Op: "begin"}, ref)
}

// refusalError is an error with the lease that the refused write presented. Its text
// is the error's alone.
type refusalError struct {
	error
	ref         leaseclient.Ref
	correlation string
}

// Correlate attaches a correlation id to a refusal that has none. The worker, the log and the
// audit all show that id. The error's text stays the same.
func Correlate(err error) error {
	if _, ok := errors.AsType[*refusalError](err); ok {
		return err
	}
	return withRef(err, leaseclient.Ref{})
}

// CorrelationOf returns the id of [Correlate], or a new one if the refusal has none.
func CorrelationOf(err error) string {
	if p, ok := errors.AsType[*refusalError](err); ok {
		return p.correlation
	}
	return leaseclient.NewID("corr")
}

func (p *refusalError) Unwrap() error { return p.error }

// withRef attaches the presented lease and a new correlation id to a refusal.
func withRef(err error, ref leaseclient.Ref) error {
	if err == nil {
		return nil
	}
	return &refusalError{err, ref, leaseclient.NewID("corr")}
}
