package manual

import (
	"net/http"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient/valkeystore"
)

const monitoringPage = "docs/monitoring.md"

// deployedSite is what the setup leaves. It has no RabbitMQ, whose setup takes the longest.
func deployedSite(t *testing.T) (*site, *valkeyServer) {
	t.Helper()
	s, valkey := emptySite(t, "secret")
	s.lockDocumentsBy("policy.yaml", "order_id")
	s.setUpWithoutRabbitMQ("--policy policy.yaml --audit").expectSlowExit(0)
	return s, valkey
}

func (x *terminal) lockDocumentsBy(policy, key string) {
	x.write(policy, "version: 2\ncouch: {rules: [{database: results, key: "+key+"}]}\n")
}

// storeUnder runs a worker that sends one document under the lease of a key.
func (s *site) storeUnder(key, document string) *script {
	s.write("document.json", document)
	return s.start("fencerider exec --env-file fencerider/fencerider.env --target " + key +
		` -- sh -c 'curl -sS ${COUCHDB_URL%/}/results -H Content-Type:application/json -d @document.json'`)
}

func TestChecksOfHealthRunAsPrinted(t *testing.T) {
	t.Parallel()
	x := newTerminal(t)
	x.start(x.production() + "fencerider setup . --add-worker-password").expectSlowExit(0)
	x.runSidecar("fencerider run --env-file fencerider.env")

	x.start(x.codeBlocks(monitoringPage, "Health checks")[0]).expectSlowExit(0, " 0 failed", ", ready")
}

// runSidecar starts a command, and waits until the sidecar of fencerider.env is ready.
func (x *terminal) runSidecar(command string) {
	x.start(command)
	x.start("fencerider wait --env-file fencerider.env").expectSlowExit(0)
}

func TestRecipeForRelockRunsAsPrinted(t *testing.T) {
	t.Parallel()
	s, _ := deployedSite(t)
	s.storeUnder("order-7", `{"_id":"invoice","order_id":"order-7","customer":"customer-1"}`).expectSlowExit(0, `"ok":true`)
	s.lockDocumentsBy("fencerider/policy.yaml", "customer")
	update := func() *script {
		return s.storeUnder("customer-1", s.Direct(http.MethodGet, "/invoice", "", http.StatusOK).Body)
	}
	update().expectSlowExit(0, "lock_mismatch")

	s.start(s.commandsUnder("docs/maintenance.md", "Move documents to other locks")).expectSlowExit(0)

	update().expectSlowExit(0, `"ok":true`)
}

func TestRecipeForTheAuditRunsAsPrinted(t *testing.T) {
	t.Parallel()
	s, _ := deployedSite(t)
	s.storeUnder("order-1", `{"_id":"invoice-7","order_id":"order-7"}`).expectSlowExit(0, "lease_lost")
	recipe := s.commandsUnder(monitoringPage, "Search the audit log")
	require.Regexp(t, `audit tail .*\n$`, recipe, "the command that never ends comes last")

	reader := s.start(recipe)
	reader.waitForOutput("order-7", "lease_lost")

	s.storeUnder("order-1", `{"_id":"invoice-8","order_id":"order-8"}`).expectSlowExit(0, "lease_lost")
	reader.waitForOutput("order-8")
}

func TestRecipeForTheLatestFormatRunsAsPrinted(t *testing.T) {
	t.Parallel()
	s, valkey := deployedSite(t)
	store := s.useNamespaceOfFormat(valkey, 2)

	s.start(s.commandsUnder("docs/upgrading.md", "Upgrade the storage format")).expectSlowExit(0)

	shards, err := store.Survey(t.Context(), 1)
	require.NoError(t, err)
	assert.Equal(t, valkeystore.LatestFormat, shards[0].Format)
	s.storeUnder("order-7", `{"order_id":"order-7"}`).expectSlowExit(0, `"ok":true`)
}

func (s *site) useNamespaceOfFormat(valkey *valkeyServer, format int) *valkeystore.Store {
	namespace := s.Namespace + "-earlier"
	store, err := valkeystore.Open(valkeystore.Options{URL: "valkey://default:secret@" + valkey.address, Namespace: namespace})
	require.NoError(s.T, err)
	s.T.Cleanup(store.Close)
	_, err = store.Init(s.T.Context(), valkeystore.InitOptions{Shards: 1, Format: format})
	require.NoError(s.T, err)
	s.env = append(s.env, "FENCERIDER_NAMESPACE="+namespace)
	return store
}

func TestRecipeForRecoveryRunsAsPrinted(t *testing.T) {
	t.Parallel()
	s, valkey := deployedSite(t)
	s.storeUnder("order-7", `{"_id":"before","order_id":"order-7"}`).expectSlowExit(0, `"ok":true`)
	s.runValkeyCommand(valkey, "flushall")

	s.start(s.commandsUnder("docs/backup-and-recovery.md", "When you must run `recover`")).expectSlowExit(0)

	s.start(asOperator + "fencerider doctor").expectSlowExit(0)
	s.storeUnder("order-7", `{"_id":"after","order_id":"order-7"}`).expectSlowExit(0, `"ok":true`)
	assert.Greater(t, s.DocumentToken("after"), s.DocumentToken("before"))
}

func TestRecipeForTheGuardRunsAsPrinted(t *testing.T) {
	t.Parallel()
	s, _ := deployedSite(t)
	administrator := "export FENCERIDER_COUCHDB_URL=" + s.Couch.String() + " FENCERIDER_POLICY_FILE=policy.yaml\n"

	s.start(administrator + s.commandsUnder("docs/security.md", "The guard")).expectSlowExit(0)

	s.Direct(http.MethodPut, "/bypass", `{"order_id":"order-7"}`, http.StatusForbidden)
	s.storeUnder("order-7", `{"order_id":"order-7"}`).expectSlowExit(0, `"ok":true`)
}
