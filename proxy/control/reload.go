package control

import "slices"

// PolicyFile is the [Reloaded].Name that identifies the policy file.
const PolicyFile = "policy"

// AllowKeyChangeParam is the query parameter of /reload that, if it is "true", sets
// [ReloadOptions].AllowKeyChange.
const AllowKeyChangeParam = "allow_key_change"

// ReloadOptions holds the options of a reload. SIGHUP uses the zero value.
type ReloadOptions struct {
	// AllowKeyChange applies a policy even if it changes the key of jobs that the sidecar has
	// received.
	AllowKeyChange bool
}

// Reload is the response to /reload.
type Reload struct {
	Reloaded []Reloaded `json:"reloaded"`
}

// Reloaded is the result of reloading one file. If OK is false, the sidecar continues to use the
// file's previous content.
type Reloaded struct {
	Name   string `json:"name"`
	OK     bool   `json:"ok"`
	Reason string `json:"reason,omitempty"`
	// Changed reports whether the file's content differs from what was loaded before. It is nil if
	// the reload failed.
	Changed *bool `json:"changed,omitempty"`
	// Warnings describes consequences of the applied change that the operator should know about.
	Warnings []string `json:"warnings,omitempty"`
}

// Failed reports whether any file failed to reload.
func (r Reload) Failed() bool {
	return slices.ContainsFunc(r.Reloaded, func(f Reloaded) bool { return !f.OK })
}
