package joberror

import (
	"github.com/starintel/fencerider/fence/redact"
	"github.com/starintel/fencerider/leaseclient"
)

// MaskReason masks the secrets in the reason that an operator gives, like those in an error. A mask
// can be longer than its secret, so the result is cut to [leaseclient.MaxReasonBytes].
func MaskReason(reason string) string {
	if reason == "" {
		return ""
	}
	return truncate(redact.Text(reason, false), leaseclient.MaxReasonBytes)
}
