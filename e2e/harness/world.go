package harness

import (
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"
	"github.com/valkey-io/valkey-go"

	"github.com/starintel/fencerider/couch/client"
	"github.com/starintel/fencerider/couch/registry"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
	"github.com/starintel/fencerider/leaseclient/valkeystore"
)

// World is the fixture of one end-to-end test. It gives the test its own Valkey namespace, CouchDB
// database and RabbitMQ queue, with clients that reach them directly.
type World struct {
	T         testing.TB
	Namespace string
	DB        string
	Queue     string
	Valkey    *url.URL
	Couch     *url.URL
	AMQP      *url.URL
	Admin     valkey.Client
	Store     *valkeystore.Store
	Channel   *amqp091.Channel
	Policy    string
	// Build selects the build of the fencerider binary that [World.Command] runs. See [builds].
	Build string
	// Settings are NAME=value environment variables for every fencerider process that the world
	// starts.
	Settings []string

	users users
	// brokerDir is the directory of the world's [DedicatedBroker], or empty if the world uses the
	// shared RabbitMQ server.
	brokerDir string
}

// The sidecars under test use these short durations, so that tests don't wait long for a lease to
// expire. ArrivalBound can't be much shorter: the sidecar closes a worker's connection if RabbitMQ
// doesn't respond for that long, and on a busy machine RabbitMQ can take a second.
const (
	LeaseTTL     = 3 * time.Second
	ArrivalBound = 2 * time.Second
)

// NewWorld creates a test fixture on the shared servers, for the current version of Fencerider.
func NewWorld(t testing.TB) *World {
	t.Helper()
	return NewWorldWithBuild(t, "guarded")
}

// NewWorldWithBuild creates a test fixture on the shared servers. The named build initializes the
// fixture's namespace and runs its commands.
func NewWorldWithBuild(t testing.TB, build string) *World {
	t.Helper()
	return worldOn(t, build, leasetest.ServiceURL(t, "FENCERIDER_TEST_VALKEY_URL"), leasetest.ServiceURL(t, "FENCERIDER_TEST_VALKEY_ADMIN_URL"))
}

// NewWorldOn creates a test fixture on a Valkey server that the test has started. store is the URL
// for the sidecars, and admin is the URL for the test's own client.
func NewWorldOn(t testing.TB, store, admin *url.URL, settings ...string) *World {
	t.Helper()
	return worldOn(t, "guarded", store, admin, settings...)
}

// worldOn creates a test fixture that uses the given Valkey server and the named build.
func worldOn(t testing.TB, build string, store, admin *url.URL, settings ...string) *World {
	t.Helper()
	w := &World{
		T: t, Build: build, Settings: settings, Valkey: store, Couch: leasetest.ServiceURL(t, "FENCERIDER_TEST_COUCHDB_URL"), AMQP: leasetest.ServiceURL(t, "FENCERIDER_TEST_AMQP_URL"),
		Namespace: "fencerider-" + strings.ReplaceAll(leaseclient.NewID("t"), "_", "-"),
	}
	w.DB = "e" + strings.TrimPrefix(leaseclient.NewID(""), "_")
	w.Queue = leaseclient.NewID("q")
	co, err := valkey.ParseURL(admin.String())
	require.NoError(t, err)
	// Disable retries to avoid a data race in valkey-go. When it retries, it returns a command to
	// its pool while the broken connection's writer may still be reading that command.
	co.DisableCache, co.ForceSingleClient, co.DisableRetry = true, !isCluster(admin), true
	w.Admin, err = valkey.NewClient(co)
	require.NoError(t, err)
	t.Cleanup(w.Admin.Close)
	reg, err := registry.Open(registry.Options{Couch: client.New(w.Couch, client.Options{}), Namespace: w.Namespace})
	require.NoError(t, err)
	t.Cleanup(func() { _ = reg.Close() })
	w.Store, err = valkeystore.Open(valkeystore.Options{
		URL: w.Valkey.String(), Namespace: w.Namespace, Bound: ArrivalBound, Registry: reg,
		AllowVolatile: slices.Contains(settings, "FENCERIDER_ALLOW_VOLATILE_STORE=true"),
		ReplicasOnly:  slices.Contains(settings, "FENCERIDER_VALKEY_DURABILITY=replicas"),
	})
	require.NoError(t, err)
	t.Cleanup(w.Store.Close)
	conn, err := amqp091.Dial(w.AMQP.String())
	require.NoError(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	w.Channel, err = conn.Channel()
	require.NoError(t, err)
	_, err = w.Channel.QueueDeclare(w.Queue, true, false, false, false, nil)
	require.NoError(t, err)
	t.Cleanup(func() { _, _ = w.Channel.QueueDelete(w.Queue, false, false, false) })
	// Create the database with a single shard (q=1). Tests read the order of writes from the
	// changes feed, and CouchDB preserves that order only within a shard.
	w.Direct(http.MethodPut, "?q=1", "", http.StatusCreated)
	t.Cleanup(func() { w.Direct(http.MethodDelete, "", "", http.StatusOK) })
	w.init()
	return w
}

// init creates the world's namespace in the lease store, normally by running `fencerider init`.
// With the default build and settings it does the same work in-process, because starting a binary
// built with the race detector takes longer than all the rest of the fixture's setup.
func (w *World) init() {
	w.T.Helper()
	shards := w.shards()
	if w.Build == "guarded" && len(w.Settings) == 0 {
		_, err := w.Store.Init(w.T.Context(), valkeystore.InitOptions{Shards: shards})
		require.NoError(w.T, err, "init")
		return
	}
	if out, err := w.Command(nil, "init", "--shards", strconv.Itoa(shards)).CombinedOutput(); err != nil {
		w.T.Fatalf("init: %v\n%s", err, out)
	}
}

// Command returns a command that runs fencerider with args and the world's settings. The NAME=value
// settings in more take precedence.
func (w *World) Command(more []string, args ...string) *exec.Cmd {
	w.T.Helper()
	cmd := exec.Command(Binary(w.T, w.Build), args...)
	cmd.Env = append(os.Environ(),
		"FENCERIDER_VALKEY_URL="+w.Valkey.String(), "FENCERIDER_COUCHDB_URL="+w.Couch.String(), "FENCERIDER_AMQP_URL="+w.AMQP.String(),
		"FENCERIDER_NAMESPACE="+w.Namespace, "FENCERIDER_TTL_MIN=200ms", "FENCERIDER_TTL_DEFAULT="+LeaseTTL.String(), "FENCERIDER_ARRIVAL_BOUND="+ArrivalBound.String(),
		"FENCERIDER_SWEEP_INTERVAL=300ms", "FENCERIDER_LOG_LEVEL=debug",
		"FENCERIDER_LEASE_TENANT_ID=tenant", "FENCERIDER_LEASE_PROGRAM_ID=program", "FENCERIDER_LEASE_TARGET_NAMESPACE=ns", "FENCERIDER_LEASE_ACTOR_NAME=actor",
	)
	if w.Policy != "" {
		cmd.Env = append(cmd.Env, "FENCERIDER_POLICY_FILE="+w.Policy)
	}
	cmd.Env = append(append(cmd.Env, w.Settings...), more...)
	w.users.applyTo(cmd.Env)
	return cmd
}

// WithPolicy makes the world's sidecars use the named policy file from e2e/testdata, with its
// DATABASE, EXCHANGE and QUEUE placeholders filled in.
func (w *World) WithPolicy(name string) {
	w.T.Helper()
	b, err := os.ReadFile(filepath.Join("e2e", "testdata", name))
	require.NoError(w.T, err)
	w.Policy = filepath.Join(w.T.TempDir(), "policy.yaml")
	require.NoError(w.T, os.WriteFile(w.Policy, []byte(strings.NewReplacer("DATABASE", w.DB, "EXCHANGE", w.Queue+"-results", "QUEUE", w.Queue).Replace(string(b))), 0o600))
}
