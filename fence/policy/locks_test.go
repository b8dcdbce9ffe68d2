package policy

import (
	"encoding/json"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestLocksHaveTheIdentityThatAWriteOfTheKeyGets(t *testing.T) {
	for template, target := range map[string]string{
		`"{body.t}"`: "Example.COM", `"{any:body.t}"`: "https://example.com/a", `"{sha256:body.t}"`: "two words",
		`"host-{any:body.t}"`: "192.0.2.0/24", `"{exchange}:{body.t}"`: "a", `["{header.t}", "id-{body.t}"]`: "7",
	} {
		p, err := Parse([]byte(`{version: 2, defaults: {tenant_id: T, program_id: p, actor_name: a}, rabbit: {rules: [
			{exchange: pages, identity: {target_namespace: "{exchange}", target_id: `+template+`}},
			{exchange: "x*", identity: {target_namespace: "{exchange}", actor_name: b, target_id: "{body.t}"}}]}}`), ParseOptions{})
		require.NoError(t, err)
		body, _ := json.Marshal(map[string]string{"t": target})
		d, err := p.ResolvePublish(Publish{Exchange: "pages", Body: body})
		for _, spelled := range []string{target, d.Identity.TargetID} {
			if locks := p.Locks(spelled); err != nil || !slices.Contains(locks, Pattern(d.Identity)) || locks[len(locks)-1].TargetNamespace != "" {
				t.Errorf("%s: %q has the locks %v, and its write gets %v: %v", template, spelled, locks, d.Identity, err)
			}
		}
		if got := p.Common(); got != (Pattern{TenantID: "t", ProgramID: "p", ActorName: "a", WorkflowName: "default", OperationClass: "default"}) {
			t.Errorf("the rules have in common: %+v", got)
		}
	}
}
