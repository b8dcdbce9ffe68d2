package cli

import (
	"context"
	"encoding/json"
	"net/http"
	"slices"
	"strings"

	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/proxy/api"
	"github.com/starintel/fencerider/proxy/control"
	"github.com/starintel/fencerider/proxy/why"
)

// targetOf returns the component for a target that is spelled as in a job, or as {any:TEXT}.
func targetOf(text string) string { return leaseclient.ComponentOf(leaseclient.ExpandTarget(text)) }

// refusesIdentity reports whether the API has found a component of an identity missing or invalid.
func refusesIdentity(f *api.Failure) bool {
	if f == nil || f.Code != leaseclient.CodeInvalid {
		return false
	}
	field, _, _ := strings.Cut(f.Msg, ":")
	return slices.Contains([]string{"tenant_id", "program_id", "target_namespace", "target_id", "actor_name"}, field)
}

// resolve returns the identity that `fencerider why` finds for the flags, if it finds exactly one. Otherwise it
// only maps the target. The lease API over TCP has no such search.
func (i *identityFlags) resolve(ctx context.Context, cl *control.Client) *identityFlags {
	found := *i
	found.TargetID = targetOf(i.TargetID)
	if cl.Socket == "" || i.TargetID == "" {
		return &found
	}
	var answer why.Answer
	status, raw, err := cl.Do(ctx, http.MethodPost, "/why", why.Question{Text: i.TargetID, Within: policy.Pattern(*i)})
	if err == nil && status == http.StatusOK && json.Unmarshal(raw, &answer) == nil && len(answer.Locks) == 1 {
		found = identityFlags(answer.Locks[0].Identity)
	}
	return &found
}
