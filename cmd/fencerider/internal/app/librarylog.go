package app

import (
	"io"
	stdlog "log"

	"go.uber.org/zap"

	"github.com/starintel/fencerider/couch/client"
)

// libraryLogWriter copies the output of libraries into the sidecar's log. The HTTP library sometimes quotes CouchDB's responses,
// which contain documents, so each line is cut at its first quote.
type libraryLogWriter struct{ log *zap.Logger }

// Write implements [io.Writer].
func (l libraryLogWriter) Write(line []byte) (int, error) {
	l.log.Warn("a library reports a problem", zap.String("problem", client.CutAtQuote(string(line))))
	return len(line), nil
}

// LogLibraries sends the lines of libraries to a writer until restore is called.
func LogLibraries(w io.Writer) (restore func()) {
	old, flags := stdlog.Writer(), stdlog.Flags()
	stdlog.SetOutput(w)
	stdlog.SetFlags(0)
	return func() {
		stdlog.SetOutput(old)
		stdlog.SetFlags(flags)
	}
}
