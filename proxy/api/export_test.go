package api

import "strings"

// OpenAPISpec is the document that is served.
func OpenAPISpec() []byte { return openAPISpec }

// Routes are the operations' names by their paths.
func Routes() map[string]string {
	out := map[string]string{eventsPath: "events"}
	for _, op := range operations {
		out[op.path] = strings.ReplaceAll(op.name, "_", "-")
	}
	return out
}

// Decode reads a request of the given members.
func Decode(body []byte, into any, known ...string) error { return decode(body, into, known...) }

// SlowDownFailureLimiter keeps failed credentials from being forgiven while a test runs, however
// long it takes.
func (s *Server) SlowDownFailureLimiter() { s.authFailures = newLimiter(1e-6, 20) }
