package leaseclient

import "time"

// MaxReportBytes is the maximum combined size of the About and Activity fields of a [Report].
const MaxReportBytes = 256 << 10

// Report is the status that a process publishes for the other processes in its namespace. Reports
// are informational, and don't affect leases.
type Report struct {
	// About describes the process. The lease store retains this text after the process exits.
	About string
	// Activity describes what the process is currently working on. It is empty if the process has
	// exited or hasn't refreshed its report in time.
	Activity string
	// At is when the lease store received the report, and Now is when the report was read.
	At, Now StoreTime
}

// Age returns how old the report was when it was read.
func (r Report) Age() time.Duration { return max(0, r.Now.Sub(r.At)) }
