package valkeystore

import (
	"bufio"
	"bytes"
	"context"
	_ "embed"
	"encoding/json"
	"flag"
	"maps"
	"math/rand/v2"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/valkey-io/valkey-go"

	"github.com/starintel/fencerider/leaseclient"
)

var fastPathSeed = flag.Uint64("fast-path-seed", 1, "seed of the combined changes in TestFastPathDoesWhatTheGeneralScriptDoes")

//go:embed testdata/bothways.lua
var bothPathsScript string

// storedKey is a key with the arguments that create it, and the time at which it expires.
type storedKey struct {
	Kind   string   `json:"kind"`
	Items  []string `json:"items"`
	Leaves string   `json:"leaves"`
}

// scriptCase is a call of a script, with everything that the script can read.
type scriptCase struct {
	script string
	Now    string               `json:"now"`
	Info   string               `json:"info"`
	Args   []string             `json:"args,omitempty"`
	State  map[string]storedKey `json:"state"`
	// Tell asks for [bothOutcomes].Asked.
	Tell bool `json:"tell"`
}

// scriptOutcome is everything that a script has done.
type scriptOutcome struct {
	Reply  []string
	State  map[string]storedKey
	Notice string
}

// bothOutcomes is the result of testdata/bothways.lua.
type bothOutcomes struct {
	// Served says that the fast path has replied. Fast and General are set if they differ.
	Served, Differ bool
	Fast, General  scriptOutcome
	// Asked has the keys and the fields that the general script has asked for.
	Asked map[string]map[string]bool
}

// recorder is a namespace that notes the calls of its store.
type recorder struct {
	*registryFixture
	// user is a client with the permissions of the shipped ACL file.
	user valkey.Client
	ways map[string]*valkey.Lua

	mu   sync.Mutex
	last []string
}

// recordedConn gives each script call to a recorder.
type recordedConn struct {
	net.Conn
	r *recorder
}

func (c recordedConn) Write(b []byte) (int, error) {
	if _, command, err := message(bufio.NewReader(bytes.NewReader(b))); err == nil && command[0] == "EVALSHA" {
		c.r.mu.Lock()
		c.r.last = command
		c.r.mu.Unlock()
	}
	return c.Conn.Write(b)
}

func newRecorder(t *testing.T) *recorder {
	t.Helper()
	r := &recorder{ways: map[string]*valkey.Lua{}}
	ownServers.Store(t.Name(), startServer(t, shippedUser(t)...).url())
	t.Cleanup(func() { ownServers.Delete(t.Name()) })
	r.registryFixture = newRegistryFixture(t, 0, asShipped, func(o *Options) {
		o.MaxIdleLocks = 3
		o.Dial = func(ctx context.Context, addr string) (net.Conn, error) {
			conn, err := new(net.Dialer).DialContext(ctx, "tcp", addr)
			return recordedConn{conn, r}, err
		}
	})
	options, err := valkey.ParseURL(r.opts.URL)
	require.NoError(t, err)
	options.Username, options.Password, options.DisableCache, options.ForceSingleClient = r.opts.Username, r.opts.Password, true, true
	r.user, err = valkey.NewClient(options)
	require.NoError(t, err)
	t.Cleanup(r.user.Close)
	for _, name := range []string{"acquire", "begin", "release", "receipts"} {
		_, general := plainScripts().general(name)
		r.ways[name] = valkey.NewLuaScript(strings.NewReplacer("@FAST@", plainScripts().fastPath(name), "@GENERAL@", general).Replace(bothPathsScript))
	}
	return r
}

// run runs a case in both ways.
func (r *recorder) run(t *testing.T, c scriptCase) (out bothOutcomes) {
	t.Helper()
	text, err := json.Marshal(c)
	require.NoError(t, err)
	require.NoError(t, r.ways[c.script].Exec(t.Context(), r.user, []string{r.keys.marker(0)}, []string{string(text)}).DecodeJSON(&out))
	return out
}

// keyNames returns the keys of the namespace.
func (r *recorder) keyNames(t *testing.T) []string {
	t.Helper()
	names, err := r.raw(t, "KEYS", "{"+r.ns+":*").AsStrSlice()
	require.NoError(t, err)
	return names
}

// record returns the last call of an operation, with the state before the operation.
func (r *recorder) record(t *testing.T, operation func()) scriptCase {
	t.Helper()
	c := scriptCase{script: "acquire", State: map[string]storedKey{}}
	for _, name := range r.keyNames(t) {
		c.State[name] = storedKey{}
	}
	c.State = r.run(t, c).General.State
	clock, err := r.raw(t, "TIME").AsIntSlice()
	require.NoError(t, err)
	c.Now = strconv.FormatInt(clock[0]*1000+clock[1]/1000+10, 10)
	c.Info = "role:master\r\nmaster_replid:" + r.hash(t, r.keys.marker(0))["history"] + "\r\n"
	operation()
	r.mu.Lock()
	defer r.mu.Unlock()
	c.script, c.Args = scriptNames()[r.last[1]], r.last[4:]
	// The results of earlier jobs only make a case slow.
	maps.DeleteFunc(c.State, func(name string, _ storedKey) bool {
		ofRequest := strings.Contains(name, "}:lid:") || strings.Contains(name, "}:idem:")
		return ofRequest && !slices.Contains(c.Args, name[strings.LastIndex(name, ":")+1:])
	})
	return c
}

// usualJob runs a job in the way of a sidecar, and returns its calls. A slow job ends its last commit in a call of its own.
func (r *recorder) usualJob(t *testing.T, key string, slow bool) map[string]scriptCase {
	t.Helper()
	calls := map[string]scriptCase{}
	var lease leaseclient.Lease
	var outcomes []leaseclient.Ending
	calls["acquire"] = r.record(t, func() {
		request := acquireRequest(testIdentity(key), "one")
		request.Brief, request.Metadata, request.Turn = true, nil, &leaseclient.Turn{Waiter: "writer", Since: soon()}
		granted, err := r.Acquire(t.Context(), request)
		require.NoError(t, err)
		lease = granted.Lease
	})
	for _, name := range []string{"first", "second"} {
		calls[name] = r.record(t, func() {
			request := beginRequest(lease, commit(name))
			request.Writer, request.Attempt, request.Endings = "writer", "writer:"+name, outcomes
			begun, err := r.Begin(t.Context(), request)
			require.NoError(t, err)
			outcomes = []leaseclient.Ending{{
				ID: request.Commits[0].ID, Outcome: leaseclient.OutcomeConfirmed, Attempt: request.Attempt, Receipt: begun.Commits[0].Receipt, Forget: true,
			}}
		})
	}
	if slow {
		calls["end"] = r.record(t, func() { require.NoError(t, r.End(t.Context(), lease.LockKey, "", outcomes)) })
		outcomes = nil
	}
	calls["release"] = r.record(t, func() { r.releasePerJob(t, lease, nil, outcomes...) })
	return calls
}

// localPair acquires and releases a local lease, and returns both calls.
func (r *recorder) localPair(t *testing.T, key string) map[string]scriptCase {
	t.Helper()
	calls := map[string]scriptCase{}
	var lease leaseclient.Lease
	calls["acquire"] = r.record(t, func() {
		request := acquireRequest(testIdentity(key), "one")
		request.Local = true
		granted, err := r.Acquire(t.Context(), request)
		require.NoError(t, err)
		lease = granted.Lease
	})
	calls["release"] = r.record(t, func() {
		_, err := r.Release(t.Context(), releaseRequest(lease))
		require.NoError(t, err)
	})
	return calls
}

// askedUnderArgument is the number of the argument of acquire.lua that says in which history the registry was read.
const askedUnderArgument = 34

// usualCalls returns the calls that must take the fast path, and empties the namespace.
func (r *recorder) usualCalls(t *testing.T) map[string]scriptCase {
	t.Helper()
	r.runOneJob(t, "oldest")
	r.raw(t, "HSET", r.keys.marker(0), "inherited", "1")
	for range 19 {
		r.runOneJob(t, "known")
	}
	r.usualJob(t, "known", false)
	known := r.usualJob(t, "known", true)
	fresh := r.usualJob(t, "third", false)
	crowded := r.usualJob(t, "fourth", false)
	r.expire(t, r.acquirePerJob(t, testIdentity("fourth")).Lease)
	r.usualJob(t, "fourth", false)
	expired := r.usualJob(t, "fourth", false)
	newLocal := r.localPair(t, "api")
	local := r.localPair(t, "api")
	unasked := newLocal["acquire"].clone()
	unasked.Args[askedUnderArgument-1] = ""
	r.raw(t, append([]string{"DEL"}, r.keyNames(t)...)...)
	marker := r.keys.marker(0)
	return map[string]scriptCase{
		"grant of a new lock, with a replica":  withReplica(fresh["acquire"], marker, 29),
		"grant of a known lock":                known["acquire"],
		"grant with a full list of idle locks": crowded["acquire"],
		"first commit, with a replica":         withReplica(fresh["first"], marker, 18),
		"commit with an ending":                known["second"],
		"ending alone":                         known["end"],
		"release with an ending and a replica": withReplica(fresh["release"], marker, 22),
		"release with a full history":          known["release"],
		"grant after an expiry":                expired["acquire"],
		"release after an expiry":              expired["release"],
		"new lock before the registry is read": unasked,
		"first grant of a local lease":         newLocal["acquire"],
		"grant of a local lease":               local["acquire"],
		"release of a local lease":             local["release"],
	}
}

// withReplica makes a call need one replica, in its argument with that number. The first replica has changed the
// server's replication id.
func withReplica(c scriptCase, marker string, argument int) scriptCase {
	id := strings.Repeat("a", 40)
	c = c.clone()
	c.Args[argument-1] = "1"
	c.Info = "role:master\r\nslave0:ip=10.0.0.2,port=6379,state=online,offset=7,lag=2\r\nmaster_replid:" + id + "\r\n"
	c.setField(marker, "server", strings.Repeat("b", 40)+" "+id+" "+strings.Repeat("0", 40)+" 0")
	return c
}

// nameIndexes gives a call the index keys that the client would send with its other arguments.
func (r *recorder) nameIndexes(t *testing.T, c scriptCase) {
	t.Helper()
	places, named := map[string]struct{ principal, indexes int }{"acquire": {15, 25}, "release": {10, 24}}[c.script]
	if named {
		id, err := leaseclient.ParseCanonical(c.Args[5])
		require.NoError(t, err)
		copy(c.Args[places.indexes-1:], r.keys.indexes(0, id, c.Args[places.principal-1]))
	}
}

// compare runs a call with some changes. It reports whether the fast path has replied.
func (r *recorder) compare(t *testing.T, c scriptCase, changes ...change) bool {
	t.Helper()
	c = c.clone()
	var names []string
	for _, ch := range changes {
		ch.apply(&c)
		names = append(names, ch.name)
	}
	r.nameIndexes(t, c)
	out := r.run(t, c)
	if out.Differ {
		assert.Equal(t, out.General, out.Fast)
		t.Fatalf("the two ways differ with seed %d and the changes %q", *fastPathSeed, names)
	}
	return out.Served
}

func TestUsualCallsOfAJobTakeTheFastPath(t *testing.T) {
	t.Parallel()
	r := newRecorder(t)
	for name, c := range r.usualCalls(t) {
		assert.True(t, r.compare(t, c), "%s: handed over", name)
	}
}

// Each usual call is changed in every single way of changesOf, and in random combinations of these. The keys and
// fields to change are those that the general script asks for, so a new check there is compared, too.
func TestFastPathDoesWhatTheGeneralScriptDoes(t *testing.T) {
	t.Parallel()
	const combinations = 400
	r := newRecorder(t)
	for name, c := range r.usualCalls(t) {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			telling := c
			telling.Tell = true
			all := changesOf(c, r.keys.marker(0), r.run(t, telling).Asked)
			harmless := slices.DeleteFunc(slices.Clone(all), func(ch change) bool { return !r.compare(t, c, ch) })
			require.NotEmpty(t, harmless, "every call is handed over")
			random, served := rand.New(rand.NewPCG(*fastPathSeed, 0)), 0
			for range combinations {
				var changes []change
				for range 1 + random.IntN(4) {
					changes = append(changes, harmless[random.IntN(len(harmless))])
				}
				if random.IntN(2) == 0 {
					changes = append(changes, all[random.IntN(len(all))])
				}
				if r.compare(t, c, changes...) {
					served++
				}
			}
			t.Logf("the fast path has served %d of %d single changes, and %d of %d combinations", len(harmless), len(all), served, combinations)
		})
	}
}
