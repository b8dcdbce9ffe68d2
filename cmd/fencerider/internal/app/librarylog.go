package app

import (
	"io"
	stdlog "log"

	"go.uber.org/zap"

	"github.com/starintel/fencerider/couch/client"
)

// libraryLogWriter forwards the log output of third-party and standard libraries to the sidecar's
// log. The HTTP client sometimes quotes CouchDB responses, which can contain documents, so each
// line is truncated at its first quotation mark.
type libraryLogWriter struct{ log *zap.Logger }

// Write implements [io.Writer].
func (l libraryLogWriter) Write(line []byte) (int, error) {
	l.log.Warn("a Go library used by the sidecar logged a problem", zap.String("problem", client.CutAtQuote(string(line))))
	return len(line), nil
}

// LogLibraries redirects Go's standard logger, which libraries write to, to w until restore is
// called.
func LogLibraries(w io.Writer) (restore func()) {
	old, flags := stdlog.Writer(), stdlog.Flags()
	stdlog.SetOutput(w)
	stdlog.SetFlags(0)
	return func() {
		stdlog.SetOutput(old)
		stdlog.SetFlags(flags)
	}
}
