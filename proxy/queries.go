package proxy

import (
	"cmp"
	"encoding/json"
	"net/http"
	"time"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/proxy/api"
	"github.com/starintel/fencerider/proxy/audit"
	"github.com/starintel/fencerider/proxy/why"
)

// maxQueryBytes is the maximum size of the request body of a `why` or `failures` query.
const maxQueryBytes = 256 << 10

// inspectEvent is the template of the audit event for a `why` query about a key.
var inspectEvent = audit.Event{EventType: audit.TypeInspect, Code: leaseclient.CodeInspected}

// apiWhy serves `fencerider why`.
func (s *Sidecar) apiWhy(w http.ResponseWriter, r *http.Request) {
	respondAudited(s, w, inspectEvent, func(e *audit.Event) (why.Answer, error) {
		var q why.Question
		if json.NewDecoder(http.MaxBytesReader(w, r.Body, maxQueryBytes)).Decode(&q) != nil {
			return why.Answer{}, &leaseclient.InvalidError{Field: "question", Reason: "must be a JSON object of at most 256 KiB"}
		}
		a, err := s.opts.Why.Explain(r.Context(), q)
		if len(a.Locks) > 0 {
			e.Identity = a.Locks[0].Identity
		}
		return a, err
	})
}

// apiFailures serves `fencerider failures`.
func (s *Sidecar) apiFailures(w http.ResponseWriter, r *http.Request) {
	respondAudited(s, w, audit.Event{EventType: audit.TypeList, Code: leaseclient.CodeListed}, func(*audit.Event) (why.Failures, error) {
		var f why.Filter
		if json.NewDecoder(http.MaxBytesReader(w, r.Body, maxQueryBytes)).Decode(&f) != nil {
			return why.Failures{}, &leaseclient.InvalidError{Field: "filter", Reason: "must be a JSON object of at most 256 KiB"}
		}
		return s.opts.Why.Failures(r.Context(), f)
	})
}

// apiSidecars serves `fencerider sidecars`.
func (s *Sidecar) apiSidecars(w http.ResponseWriter, r *http.Request) {
	respondAudited(s, w, audit.Event{EventType: audit.TypeList, Code: leaseclient.CodeListed}, func(*audit.Event) (why.Overview, error) {
		return s.opts.Why.Overview(r.Context())
	})
}

// runAudited runs query and records the request in the audit log, in the same way as a read through
// the lease API.
func runAudited[T why.Answer | why.Failures | why.Overview](s *Sidecar, e *audit.Event, query func(*audit.Event) (T, error)) (T, error) {
	start := time.Now()
	result, err := query(e)
	e.PrincipalClass, e.PrincipalID, e.CorrelationID = audit.ClassLocal, s.opts.Owner.PrincipalID, leaseclient.NewID("corr")
	e.Code, e.LatencyMS = cmp.Or(leaseclient.CodeOf(err), e.Code), time.Since(start).Milliseconds()
	s.opts.Audit.Record(*e)
	return result, err
}

// respondAudited runs query through [runAudited], and writes the result or the error as the HTTP
// response.
func respondAudited[T why.Answer | why.Failures | why.Overview](s *Sidecar, w http.ResponseWriter, e audit.Event, query func(*audit.Event) (T, error)) {
	result, err := runAudited(s, &e, query)
	if err != nil {
		api.WriteError(w, e.CorrelationID, "", err)
		return
	}
	api.Respond(w, http.StatusOK, result)
}
