package cli

import (
	"bytes"
	"fmt"
	"io"
	"slices"
	"unicode"

	"github.com/starintel/fencerider/proxy/display"
)

// printf is [fmt.Fprintf] for lines that people read. Workers and servers choose names, reasons and errors, so only the format
// can have control characters: a value neither moves the terminal's cursor nor forges a line or a column.
func printf(w io.Writer, format string, values ...any) {
	if false {
		_ = fmt.Sprintf(format, values...) // lets go vet check the callers' formats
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

// jsonEscaper writes whole lines of JSON, and escapes the control characters that JSON allows in a string. The values stay the same.
type jsonEscaper struct{ io.Writer }

// Write implements [io.Writer].
func (w jsonEscaper) Write(line []byte) (int, error) {
	unescaped := func(r rune) bool { return r >= unicode.MaxASCII && display.IsControl(r) }
	// Nearly every line is ASCII, which is much cheaper to check by bytes.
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
