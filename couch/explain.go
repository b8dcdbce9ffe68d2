package couch

import (
	"errors"
	"fmt"
	"net/http"

	"github.com/starintel/fencerider/couch/docwrite"
	"github.com/starintel/fencerider/couch/request"
	"github.com/starintel/fencerider/fence/jsonedit"
	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/leaseclient"
)

// DocumentDecision is the policy's decision about one document in a request.
type DocumentDecision struct {
	// ID is the document ID. It is empty if CouchDB or the sidecar would generate the ID.
	ID       string
	Decision policy.Decision
}

// Explanation predicts how the proxy would handle a request, based only on the request and the
// policy. It doesn't take current leases or stored documents into account.
type Explanation struct {
	// Refused is the error message that the worker would receive, or empty if the request as a
	// whole wouldn't be refused.
	Refused string
	// Fenced is set if the request is a write whose documents need a lease. A request that is
	// neither fenced nor refused is forwarded unchanged.
	Fenced    bool
	Documents []DocumentDecision
}

// Explain classifies a request and applies the policy p exactly as the proxy would, without sending
// anything.
//
// target is the path and query from the HTTP request line, and body is the document being written.
// For a deletion, a copy or an attachment request, body must be the stored document, because its
// fields determine which lock applies.
func Explain(p *policy.Policy, method, target string, header http.Header, body []byte, reserved ...string) (Explanation, error) {
	t, err := request.ParseTarget(target)
	if err != nil {
		return Explanation{}, fmt.Errorf("parse the request URL: %w", err)
	}
	c := request.Classify(method, t)
	var out Explanation
	if out.Fenced, err = route(c, p, reserved); err != nil {
		out.Refused = leaseclient.AsError(err).Public()
		return out, nil
	}
	if !out.Fenced {
		return out, nil
	}
	switch open, err := checkQueryOptions(&exchange{method: method, target: t, policy: p, class: c}); {
	case err != nil:
		out.Fenced, out.Refused = false, leaseclient.AsError(err).Public()
		return out, nil
	case open:
		out.Fenced = false
		return out, nil
	}
	add := func(id string, doc []byte) {
		var sent []byte
		if c.Kind == request.Put || c.Kind == request.Create || c.Kind == request.Bulk {
			sent = doc
		}
		// The error can be ignored: if the policy can't derive an identity, the decision is already
		// a refusal that includes the reason.
		d, _ := p.ResolveDocument(policy.DocumentWrite{
			Database: c.Database, ID: id, Doc: doc, Sent: sent, Creates: isCreation(c, t, header, doc), Header: headerSource(header),
		})
		switch d.Verdict {
		case policy.Fenced, policy.SingleLease, policy.AtWorker:
			// DELETE is exempt from this check, because its tombstone can always be stamped,
			// whatever the deleted document contains.
			if err := docwrite.CheckStampable(doc, p.StampPath()); c.Kind != request.Delete && leaseclient.CodeOf(err) == leaseclient.CodePolicyDenied {
				d.Verdict, d.Reason = policy.Deny, leaseclient.AsError(err).Detail
			}
		case policy.Deny, policy.Off, policy.Pass:
		}
		out.Documents = append(out.Documents, DocumentDecision{ID: id, Decision: d})
	}
	if c.Kind != request.Bulk {
		add(c.ID, body)
		return out, nil
	}
	o, err := jsonedit.ParseObject(body, jsonedit.Limits{MaxBytes: len(body)})
	if err != nil {
		return out, errors.New("the body of _bulk_docs must be a JSON object")
	}
	docs, found := o.Field("docs")
	if !found || docs.Kind() != jsonedit.Array {
		return out, errors.New("the body of _bulk_docs must contain a `docs` array")
	}
	for v := range docs.Elements() {
		id := ""
		if doc, ok := v.Object(); ok {
			if m, found := doc.Field("_id"); found {
				id, _ = m.Text()
			}
		}
		add(id, v.Bytes())
	}
	return out, nil
}

// isCreation reports whether a request creates a document, that is, whether it sends a complete
// document without specifying a revision.
func isCreation(c request.Class, t request.Target, header http.Header, doc []byte) bool {
	o, err := jsonedit.ParseObject(doc, jsonedit.Limits{MaxBytes: len(doc)})
	if err != nil || c.Kind != request.Put && c.Kind != request.Create && c.Kind != request.Bulk {
		return false
	}
	_, inBody := o.Field("_rev")
	_, deleted := o.Field("_deleted")
	_, inQuery := t.First("rev")
	return !inBody && !deleted && !inQuery && header.Get("If-Match") == ""
}
