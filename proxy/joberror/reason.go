package joberror

import (
	"github.com/starintel/fencerider/fence/redact"
	"github.com/starintel/fencerider/leaseclient"
)

// MaskReason masks secrets in a reason given by an operator, in the same way as in worker errors. A
// mask can be longer than the secret it replaces, so the result is truncated to
// [leaseclient.MaxReasonBytes].
func MaskReason(reason string) string {
	if reason == "" {
		return ""
	}
	return truncate(redact.Text(reason, false), leaseclient.MaxReasonBytes)
}
