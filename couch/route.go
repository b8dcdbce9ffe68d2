package couch

import (
	"slices"

	"github.com/starintel/fencerider/couch/request"
	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/leaseclient"
)

// route decides how to handle a classified request. It returns true for a fenced write, and an
// error for a request that must not reach CouchDB. If it returns neither, the request is forwarded
// unchanged.
func route(c request.Class, p *policy.Policy, reserved []string) (fenced bool, err error) {
	switch {
	case c.Kind == request.Read:
		return false, nil
	case c.Database != "" && slices.Contains(reserved, c.Database):
		return false, unsupported("this database is reserved for the sidecar, and workers cannot write to it")
	case c.Kind == request.Endpoint && isEndpointOpen(p, c):
		return false, nil
	case c.Kind == request.Endpoint:
		return false, unsupported(string(c.Endpoint) + " cannot be fenced; to use it unfenced, allow it under couch.open in the policy")
	case c.Database != "" && p.FullyUnfenced(c.Database):
		return false, nil
	case c.Kind == request.Unfenceable:
		return false, unsupported(c.Description + " cannot be fenced; write the whole document instead")
	case c.Kind == request.Unknown:
		return false, unsupported("the sidecar does not recognize this method and path, and refuses the request because it might write")
	}
	return true, nil
}

// isEndpointOpen reports whether the policy allows unfenced use of the request's endpoint, either
// explicitly or because the whole database is unfenced.
func isEndpointOpen(p *policy.Policy, c request.Class) bool {
	return p.Opened(c.Database, c.Endpoint) || (c.Database != "" && p.FullyUnfenced(c.Database) && staysInDatabase(c.Endpoint))
}

// staysInDatabase reports whether an endpoint can only modify the database that it is called on.
// Such endpoints are always allowed in an unfenced database.
func staysInDatabase(e policy.Endpoint) bool {
	switch e {
	case policy.EndpointRewrite, policy.EndpointReplicate, policy.EndpointNode:
		return false
	default:
		return true
	}
}

// unsupported returns the operation_not_fenced error, which refuses a request that can't be fenced.
func unsupported(detail string) error {
	return &leaseclient.Error{Code: leaseclient.CodeUnsupported, Op: "classify", Detail: detail}
}

// checkQueryOptions looks for query parameters that disable CouchDB's revision check (new_edits,
// batch and w). If the policy allows the parameters that are present, open is true and the write
// should be forwarded unchanged. If it doesn't allow one of them, the result is an error.
func checkQueryOptions(req *exchange) (open bool, err error) {
	var asked []policy.Endpoint
	if v, ok := req.target.Last("new_edits"); ok && v != "true" {
		asked = append(asked, policy.EndpointNewEdits)
	}
	if v, ok := req.target.First("batch"); ok && v != "" {
		asked = append(asked, policy.EndpointBatch)
	}
	if _, ok := req.target.First("w"); ok {
		asked = append(asked, policy.EndpointQuorum)
	}
	for _, e := range asked {
		if !req.isOpened(e) {
			return false, unconditionalWriteError(e)
		}
	}
	return len(asked) > 0, nil
}

// unconditionalWriteError returns the error for a write that uses the option e to disable CouchDB's
// revision check.
func unconditionalWriteError(e policy.Endpoint) error {
	name := string(e)
	if e == policy.EndpointNewEdits {
		name += "=false"
	}
	return unsupported(name + " bypasses the revision check that fencing relies on; " +
		"remove it, or allow it under couch.open in the policy")
}
