package control

import "slices"

// PolicyFile is the name of the policy in a [Reloaded].
const PolicyFile = "policy"

// Reload is the response to /reload.
type Reload struct {
	Reloaded []Reloaded `json:"reloaded"`
}

// Reloaded is the result of reading one file again. Unless it is OK, the previous content stays in force.
type Reloaded struct {
	Name   string `json:"name"`
	OK     bool   `json:"ok"`
	Reason string `json:"reason,omitempty"`
	// Changed says whether the file differs from the content that was in force. It is nil unless OK.
	Changed *bool `json:"changed,omitempty"`
	// Warnings name the consequences of a change that is in force.
	Warnings []string `json:"warnings,omitempty"`
}

// Failed reports whether a file could not be read again.
func (r Reload) Failed() bool {
	return slices.ContainsFunc(r.Reloaded, func(f Reloaded) bool { return !f.OK })
}
