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

// DocumentDecision is the decision of a policy about one document of a request.
type DocumentDecision struct {
	// ID is the document's id. It is empty if CouchDB or the sidecar would choose one.
	ID       string
	Decision policy.Decision
}

// Explanation predicts how the proxy handles a request, from the request and the policy alone. It does not consider the
// leases or the stored documents.
type Explanation struct {
	// Refused is why the request would be refused, in words for the worker.
	Refused string
	// Fenced is set for a write that needs a lease for its documents. A request that is neither
	// fenced nor refused is forwarded as it is.
	Fenced    bool
	Documents []DocumentDecision
}

// Explain applies the table of endpoints and a policy to a request, exactly as the proxy does. It sends nothing. target
// is the target in the request line. body is the document. For a deletion, a copy or an attachment, body is the stored
// document, since its fields decide which lock it belongs to.
func Explain(p *policy.Policy, method, target string, header http.Header, body []byte, reserved ...string) (Explanation, error) {
	t, err := request.ParseTarget(target)
	if err != nil {
		return Explanation{}, fmt.Errorf("read the target: %w", err)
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
		// If the identity cannot be built, the decision is a refusal with its reason, so the error can be ignored.
		d, _ := p.ResolveDocument(policy.DocumentWrite{
			Database: c.Database, ID: id, Doc: doc, Sent: sent, Creates: isCreation(c, t, header, doc), Header: headerSource(header),
		})
		switch d.Verdict {
		case policy.Fenced, policy.SingleLease, policy.AtWorker:
			// A tombstone can always carry the stamp, whatever document it deletes.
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
		return out, errors.New("the body of _bulk_docs must have an array `docs`")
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

// isCreation reports whether a request sends a whole document without a revision.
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
