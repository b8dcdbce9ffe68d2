package fence

import (
	"regexp"
	"strings"

	"github.com/starintel/fencerider/leaseclient"
)

// HeaderTraceparent is the W3C Trace Context header in which a worker identifies the trace of a
// request or message. The sidecar forwards it unchanged.
const HeaderTraceparent = "traceparent"

// traceparent matches the version, trace ID, span ID and flags of a traceparent header. Future
// versions of the header may append more fields.
var traceparent = regexp.MustCompile(`^([0-9a-f]{2})-([0-9a-f]{32})-([0-9a-f]{16})-[0-9a-f]{2}(-.*)?$`)

// TraceOf returns the trace ID from a write's traceparent header, to be used in the stamp instead
// of the lease's trace ID. It returns "" if the header is invalid, or if the lease has a real trace
// ID rather than a generated placeholder.
func TraceOf(ref leaseclient.Ref, header string) string {
	if header == "" || !leaseclient.MadeUpTrace(ref.TraceID) {
		return ""
	}
	m := traceparent.FindStringSubmatch(header)
	switch {
	case m == nil, m[1] == "ff", m[1] == "00" && m[4] != "", strings.Trim(m[2], "0") == "", strings.Trim(m[3], "0") == "":
		return ""
	}
	return m[2]
}
