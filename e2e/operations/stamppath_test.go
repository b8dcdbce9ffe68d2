package operations

import (
	"fmt"
	"net/http"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// stampsAt puts a policy into force whose documents belong to a target, and carry their stamps
// at a path.
func stampsAt(w *harness.World, path, target string) {
	w.Policy = filepath.Join(w.T.TempDir(), "policy.yaml")
	harness.MustWrite(w.T, w.Policy, fmt.Sprintf("version: 2\ndefaults: {tenant_id: tenant, program_id: program, target_namespace: ns, actor_name: actor}\ncouch: {stamp: %s, rules: [{database: %s, identity: {target_id: %s}}]}\n", path, w.DB, target))
}

// nestedStamp is the stamp of a document that has it in extensions.fence.
func nestedStamp(w *harness.World, id string) map[string]any {
	w.T.Helper()
	doc := w.Direct(http.MethodGet, "/"+id, "", http.StatusOK).JSON()
	extensions, _ := doc["extensions"].(map[string]any)
	stamp, _ := extensions["fence"].(map[string]any)
	require.NotNil(w.T, stamp["lock_key"], "%s: %v", id, doc)
	require.Nil(w.T, doc["fence"], "%s: %v", id, doc)
	return stamp
}

func TestStampsInsideAnotherMemberAreSettledGuardedAndRelocked(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	stampsAt(w, "extensions.fence", "old")
	out, err := w.Command(nil, "guard", "install", "--shared", w.DB).CombinedOutput()
	require.NoError(t, err, "%s", out)
	w.Direct(http.MethodPut, "/round", `{"extensions":{}}`, http.StatusForbidden)
	a := w.StartWithLease("guarded", "old")
	a.MustPut("doc", `{"extensions":{"mine":1}}`)
	a.ArmFailpoint("couch.after-begin")
	go func() { _, _ = a.Put("left", `{"by":"a"}`) }()
	a.WaitForFailpoint("couch.after-begin")
	a.Signal(syscall.SIGKILL)
	b := w.StartWithLease("guarded", "old")
	leasetest.Eventually(t, "the write is finished", func() bool {
		left, err := w.Do(w.Couch.String(), http.MethodGet, "/left", "")
		return err == nil && left.Code == http.StatusOK
	})
	if by, own := nestedStamp(w, "left")["fencing_token"], nestedStamp(w, "doc")["fencing_token"]; by != own {
		t.Errorf("finished with token %v instead of %v", by, own)
	}
	b.Stop()
	stampsAt(w, "extensions.fence", "new")
	relock(w).Expect(t, 0, 2)
	if got := nestedStamp(w, "doc")["lock_key"]; got != harness.Identity(t, "new").LockKey() {
		t.Errorf("moved to %v", got)
	}
	stampsAt(w, "fence", "new")
	by, _ := harness.Doctor(w, nil, "--database", w.DB)
	harness.AssertFinding(t, by, "couchdb: database "+w.DB+": guard", "failed", "expects stamps in extensions.fence", "guard install")
}
