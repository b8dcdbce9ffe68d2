package cli

import (
	"bytes"
	"fmt"
	"io"
	"slices"
	"unicode"

	"github.com/starintel/fencerider/proxy/display"
)

// printf is like [fmt.Fprintf], but removes raw control characters from the values. Use it for all
// human-readable output. Names, reasons and errors come from workers and servers, and could
// otherwise move the terminal's cursor or forge a line or column.
func printf(w io.Writer, format string, values ...any) {
	if false {
		_ = fmt.Sprintf(format, values...) // This lets go vet check the callers' format strings.
	}
	texts := make([]any, len(values))
	for i, v := range values {
		texts[i] = printableValue{v}
	}
	fmt.Fprintf(w, format, texts...)
}

// printableValue formats a value without control characters.
type printableValue struct{ value any }

// Format implements [fmt.Formatter].
func (t printableValue) Format(f fmt.State, verb rune) {
	_, _ = io.WriteString(f, display.Printable(fmt.Sprintf(fmt.FormatString(f, verb), t.value)))
}

// jsonEscaper is a writer that escapes the control characters that JSON allows unescaped in
// strings, so that JSON is safe to print to a terminal. The decoded values don't change. Each Write
// must contain whole lines.
type jsonEscaper struct{ io.Writer }

// Write implements [io.Writer].
func (w jsonEscaper) Write(line []byte) (int, error) {
	unescaped := func(r rune) bool { return r >= unicode.MaxASCII && display.IsControl(r) }
	// Nearly every line is pure ASCII, and scanning bytes is much cheaper than decoding runes.
	ascii := !slices.ContainsFunc(line, func(b byte) bool { return b >= unicode.MaxASCII })
	if ascii || !bytes.ContainsFunc(line, unescaped) {
		return w.Writer.Write(line)
	}
	var escaped bytes.Buffer
	for _, r := range string(line) {
		if unescaped(r) {
			fmt.Fprintf(&escaped, `\u%04x`, r)
		} else {
			escaped.WriteRune(r)
		}
	}
	_, err := w.Writer.Write(escaped.Bytes())
	return len(line), err
}
