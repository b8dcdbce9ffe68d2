package api

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/proxy/audit"
)

// Limits on the size and nesting depth of a request body.
const (
	maxRequestBytes = 64 << 10
	maxDepth        = 32
)

// decode strictly parses a JSON request body, which must be a single object. It refuses top-level
// fields that aren't listed in known, and duplicate fields at any depth. The error identifies the
// invalid field.
func decode(body []byte, into any, known ...string) error {
	if len(bytes.TrimSpace(body)) == 0 {
		body = []byte("{}")
	}
	if !utf8.Valid(body) {
		return &leaseclient.InvalidError{Field: "body", Reason: "is not valid UTF-8"}
	}
	if err := validateJSON(body, known); err != nil {
		return err
	}
	if err := json.Unmarshal(body, into); err != nil {
		if te, ok := errors.AsType[*json.UnmarshalTypeError](err); ok && te.Field != "" {
			return &leaseclient.InvalidError{Field: topLevelField(te.Field), Reason: "has the wrong JSON type or is out of range"}
		}
		return &leaseclient.InvalidError{Field: "body", Reason: "must be a JSON object"}
	}
	return nil
}

// validateJSON checks that body is a single well-formed JSON object without unknown, duplicate or
// empty fields.
func validateJSON(body []byte, known []string) error {
	d := json.NewDecoder(bytes.NewReader(body))
	d.UseNumber()
	notObject := &leaseclient.InvalidError{Field: "body", Reason: "must be a JSON object"}
	first, err := d.Token()
	if err != nil || first != json.Delim('{') {
		return notObject
	}
	if err := validateObject(d, "", 1, known); err != nil {
		if _, ok := errors.AsType[*leaseclient.InvalidError](err); ok {
			return err
		}
		return &leaseclient.InvalidError{Field: "body", Reason: "is not well-formed JSON"}
	}
	if _, err := d.Token(); !errors.Is(err, io.EOF) {
		return &leaseclient.InvalidError{Field: "body", Reason: "has unexpected data after the JSON object"}
	}
	return nil
}

// validateObject validates a JSON object whose opening brace has already been read. known lists the
// allowed fields of the top-level object, and is nil for nested objects.
func validateObject(d *json.Decoder, path string, depth int, known []string) error {
	if depth > maxDepth {
		return &leaseclient.InvalidError{Field: topLevelField(path), Reason: fmt.Sprintf("is nested deeper than %d levels", maxDepth)}
	}
	seen := make(map[string]bool)
	for d.More() {
		t, err := d.Token()
		if err != nil {
			return err
		}
		name, ok := t.(string)
		if !ok {
			return errors.New("expected a JSON field name")
		}
		if known != nil && !slices.Contains(known, name) {
			return &leaseclient.InvalidError{Field: "body", Reason: fmt.Sprintf("has an unknown field %.64q; "+
				"valid fields are %s", name, strings.Join(known, ", "))}
		}
		if seen[name] {
			return &leaseclient.InvalidError{Field: topLevelField(path + "." + name), Reason: "is repeated or contains a duplicate field"}
		}
		seen[name] = true
		value, err := validateValue(d, path+"."+name, depth)
		if err != nil {
			return err
		}
		// A top-level field may be omitted, but if it is present it must not be null or empty.
		if known != nil && (value == nil || value == "" && !slices.Contains(mayBeEmpty, name)) {
			return &leaseclient.InvalidError{Field: name, Reason: "must not be null or empty; set a value or omit the field"}
		}
	}
	_, err := d.Token()
	return err
}

// mayBeEmpty lists the request fields for which an empty string is equivalent to omitting the
// field.
var mayBeEmpty = []string{"cursor", "reason"}

// validateValue reads and validates the next JSON value, including any nested values, and returns
// its first token.
func validateValue(d *json.Decoder, path string, depth int) (json.Token, error) {
	t, err := d.Token()
	if err != nil {
		return nil, err
	}
	switch t {
	case json.Delim('{'):
		return t, validateObject(d, path, depth+1, nil)
	case json.Delim('['):
		if depth+1 > maxDepth {
			return nil, &leaseclient.InvalidError{Field: topLevelField(path), Reason: fmt.Sprintf("is nested deeper than %d levels", maxDepth)}
		}
		for d.More() {
			if _, err := validateValue(d, path, depth+1); err != nil {
				return nil, err
			}
		}
		_, err := d.Token()
		return t, err
	}
	return t, nil
}

// topLevelField returns the first field name in a dotted JSON path, or "body" if the path is empty.
func topLevelField(path string) string {
	name, _, _ := strings.Cut(strings.TrimPrefix(path, "."), ".")
	if name == "" {
		return "body"
	}
	return name
}

// identityFields lists the JSON field names of the seven components of a lock identity.
var identityFields = []string{"tenant_id", "program_id", "target_namespace", "target_id", "actor_name", "workflow_name", "operation_class"}

// fieldNames concatenates lists of field names.
func fieldNames(lists ...[]string) []string { return slices.Concat(lists...) }

// callFields holds the optional fields that are common to all requests.
type callFields struct {
	RequestID string `json:"request_id"`
	Deadline  string `json:"deadline_at"`
}

// newCall returns the request's ID and deadline, using defaults for any that the caller omitted.
// extra is added to the default deadline, for operations that wait.
func (s *Server) newCall(e *exchange, m callFields, extra time.Duration) (leaseclient.Call, error) {
	now := time.Now()
	ceiling := now.Add(s.opts.DeadlineCeiling)
	c := leaseclient.Call{RequestID: m.RequestID, Deadline: now.Add(s.opts.Deadline + extra)}
	if c.Deadline.After(ceiling) {
		c.Deadline = ceiling
	}
	e.event.DeadlineClass = audit.DeadlineDefault
	if c.RequestID == "" {
		c.RequestID = leaseclient.NewID("request")
	}
	if err := leaseclient.ValidateIdentifier("request_id", c.RequestID); err != nil {
		return c, err
	}
	e.event.RequestID = c.RequestID
	if m.Deadline != "" {
		d, err := time.Parse(time.RFC3339Nano, m.Deadline)
		if err != nil {
			return c, &leaseclient.InvalidError{Field: "deadline_at", Reason: "must be a timestamp such as 2026-08-05T12:00:00.000Z"}
		}
		c.Deadline = d
		if d.IsZero() {
			// The store treats the zero time as a missing deadline, so move it forward by a
			// nanosecond.
			c.Deadline = d.Add(time.Nanosecond)
		}
		e.event.DeadlineClass = audit.ClassOfDeadline(d.Sub(now))
		// Cap the client's deadline at the server's maximum.
		if d.After(ceiling) {
			c.Deadline, e.event.DeadlineClass = ceiling, audit.DeadlineCapped
		}
	}
	return c, nil
}

// normalizeIdentity validates a request's identity and returns its canonical form. On the control
// socket, it first fills in any omitted components.
func (s *Server) normalizeIdentity(e *exchange, id leaseclient.Identity) (leaseclient.Identity, error) {
	if e.principal.Class == audit.ClassLocal {
		id = s.completeIdentity(id)
	}
	n, err := id.NormalizeTyped()
	if err != nil {
		return n, err
	}
	if len(s.opts.Classes) > 0 && !slices.Contains(s.opts.Classes, n.OperationClass) {
		return n, &leaseclient.InvalidError{Field: "operation_class", Reason: "is not listed in FENCERIDER_OPERATION_CLASSES"}
	}
	return n, nil
}

// completeIdentity fills in the identity components that a control socket request omits. It
// consults the policy only if the sidecar's settings leave a required component empty. That way,
// adding a policy never changes which lock a previously valid request refers to.
func (s *Server) completeIdentity(given leaseclient.Identity) leaseclient.Identity {
	settings := policy.Pattern(s.opts.Identity)
	id := policy.Pattern(given).Or(settings)
	if s.opts.Policy == nil || !slices.Contains([]string{id.TenantID, id.ProgramID, id.TargetNamespace, id.ActorName}, "") {
		return leaseclient.Identity(id)
	}
	for _, unset := range []*string{&settings.WorkflowName, &settings.OperationClass} {
		if *unset == leaseclient.DefaultComponent {
			*unset = ""
		}
	}
	p := s.opts.Policy()
	if id = policy.Pattern(given).Or(settings); p == nil && id == (policy.Pattern{TargetID: id.TargetID}) {
		return p.Complete(leaseclient.Identity(id)) // a bare key defaults the same way as in the settings
	}
	return leaseclient.Identity(id.Or(p.Common()))
}

// authorizeIdentity returns the canonical form of a request's identity, or an access_denied error
// if the identity is outside the caller's scope.
func (s *Server) authorizeIdentity(e *exchange, id leaseclient.Identity) (leaseclient.Identity, error) {
	n, err := s.normalizeIdentity(e, id)
	if err != nil {
		return n, err
	}
	e.event.Identity = n
	if !e.principal.Covers(n) {
		return n, &leaseclient.Error{Code: leaseclient.CodeAccessDenied, Op: "authorize"}
	}
	return n, nil
}
