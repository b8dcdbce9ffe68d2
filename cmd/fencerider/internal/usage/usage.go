// Package usage marks errors as usage errors, meaning invalid flags, arguments or settings. A
// command that fails with a usage error exits with code 2.
package usage

import "fmt"

// Error is an error caused by invalid flags, arguments or settings.
type Error struct{ error }

// Unwrap returns the underlying error.
func (e *Error) Unwrap() error { return e.error }

// Wrap marks err as a usage error. err must not be nil.
func Wrap(err error) error { return &Error{err} }

// Errorf is like [fmt.Errorf], but returns a usage error.
func Errorf(format string, values ...any) error { return Wrap(fmt.Errorf(format, values...)) }
