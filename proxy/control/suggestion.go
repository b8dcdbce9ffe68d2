package control

// SuggestionPath is where a sidecar in observe mode serves its [Suggestion]. Each query parameter "key" is one --key.
const SuggestionPath = "/policy/suggestion"

// Suggestion is a policy for the traffic that a sidecar has observed.
type Suggestion struct {
	Policy string `json:"policy"`
	// Keys repeats the keys of the request. Sidecars up to v0.5.0 ignore keys, and repeat none.
	Keys []string `json:"keys,omitempty"`
}
