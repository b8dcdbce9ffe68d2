package leasetest

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/url"
	"os"
	"strings"
	"testing"
	"time"
	"unicode/utf16"

	"github.com/stretchr/testify/require"
	"github.com/valkey-io/valkey-go"

	"github.com/starintel/fencerider/leaseclient"
)

// StarIntelPrefix is the default prefix of the Valkey keys in which StarIntel stores its leases.
const StarIntelPrefix = "starintel:target-lease:v1"

// StarIntel simulates the lease service of StarIntel, an external system that can share locks with
// Fencerider. It uses the same Valkey keys, commands and record format as the real service.
type StarIntel struct {
	// Client is connected to the Valkey server that stores the leases.
	Client valkey.Client
	// Prefix is the prefix of StarIntel's Valkey keys.
	Prefix string
	// Metadata is the JSON object stored in each new lease. It defaults to an empty object, which
	// the in-memory [Valkey] server re-encodes as an empty array.
	Metadata string
}

// StarIntelLease is StarIntel's stored record of an active lease. Every field is required, and
// unknown fields aren't allowed.
type StarIntelLease struct {
	RecordVersion     *int                  `json:"record_version"`
	LockKey           string                `json:"lock_key"`
	Identity          *leaseclient.Identity `json:"identity"`
	LeaseID           string                `json:"lease_id"`
	PrincipalID       string                `json:"owner_principal_id"`
	ClientID          string                `json:"owner_client_id"`
	CredentialID      string                `json:"owner_credential_id"`
	InstanceID        string                `json:"service_instance_id"`
	Token             int64                 `json:"fencing_token"`
	AcquiredAt        int64                 `json:"acquired_at"`
	RenewedAt         int64                 `json:"renewed_at"`
	ExpiresAt         int64                 `json:"expires_at"`
	TTLMillis         int64                 `json:"ttl_ms"`
	MaxLifetimeMillis int64                 `json:"maximum_lifetime_ms"`
	ExecutionID       string                `json:"execution_id"`
	JobID             string                `json:"job_id"`
	TraceID           string                `json:"trace_id"`
	RequestID         string                `json:"request_id"`
	Metadata          json.RawMessage       `json:"metadata"`
	State             string                `json:"state"`
}

// ErrHeld means that another owner holds the lock.
var ErrHeld = errors.New("the lease is held")

// These Lua scripts simulate StarIntel's lease operations. KEYS[1] is the lease record, and KEYS[2]
// is the fencing token counter.
var (
	starIntelAcquire = valkey.NewLuaScript(`
if redis.call('PTTL', KEYS[1]) > 0 then return nil end
local t = redis.call('TIME')
local now, r = t[1] * 1000 + math.floor(t[2] / 1000), cjson.decode(ARGV[1])
r.fencing_token = redis.call('INCR', KEYS[2])
r.acquired_at, r.renewed_at, r.expires_at = now, now, now + r.ttl_ms
redis.call('SET', KEYS[1], cjson.encode(r), 'PX', r.ttl_ms)
return redis.call('GET', KEYS[1])`)
	starIntelRenew = valkey.NewLuaScript(`
local v = redis.call('GET', KEYS[1])
local r = v and cjson.decode(v)
if not r or r.lease_id ~= ARGV[1] or r.fencing_token ~= tonumber(ARGV[2]) then return nil end
local t = redis.call('TIME')
r.renewed_at = t[1] * 1000 + math.floor(t[2] / 1000)
r.ttl_ms = tonumber(ARGV[3])
r.expires_at = r.renewed_at + r.ttl_ms
redis.call('SET', KEYS[1], cjson.encode(r), 'PX', r.ttl_ms)
return redis.call('GET', KEYS[1])`)
	starIntelEnd = valkey.NewLuaScript(`
local v = redis.call('GET', KEYS[1])
local r = v and cjson.decode(v)
if not r or r.lease_id ~= ARGV[1] or r.fencing_token ~= tonumber(ARGV[2]) then return 0 end
return redis.call('DEL', KEYS[1])`)
)

// User creates a temporary Valkey user with the permissions of the "fencerider" user in the ACL
// file at the path list. It returns the server URL with the new user's credentials. The user is
// deleted when the test finishes.
func (s StarIntel) User(t testing.TB, list, server string) string {
	t.Helper()
	b, err := os.ReadFile(list)
	require.NoError(t, err)
	_, rules, ok := strings.Cut(string(b), "user fencerider ")
	if !ok {
		t.Fatalf("%s has no user fencerider", list)
	}
	password, name := leaseclient.NewID("password"), leaseclient.NewID("user")
	rules, selector, _ := strings.Cut(strings.Replace(strings.TrimSpace(rules), "#@PASSWORD_SHA256@", ">"+password, 1), " (")
	args := append([]string{"SETUSER", name}, strings.Fields(rules)...)
	require.NoError(t, s.Client.Do(t.Context(), s.Client.B().Arbitrary("ACL").Args(append(args, "("+selector)...).Build()).Error())
	t.Cleanup(func() { s.Client.Do(context.Background(), s.Client.B().AclDeluser().Username(name).Build()) })
	u, err := url.Parse(server)
	require.NoError(t, err)
	u.User = url.UserPassword(name, password)
	return u.String()
}

// starIntelLockKey derives a lock key the way StarIntel does. Unlike Fencerider, StarIntel escapes
// all non-ASCII characters in the JSON that it hashes.
func starIntelLockKey(id leaseclient.Identity) string {
	var text []byte
	for _, unit := range utf16.Encode([]rune(id.Canonical())) {
		if unit < 0x80 {
			text = append(text, byte(unit))
		} else {
			text = fmt.Appendf(text, `\u%04X`, unit)
		}
	}
	sum := sha256.Sum256(text)
	return leaseclient.LockKeyPrefix + base64.RawURLEncoding.EncodeToString(sum[:])
}

// Keys returns the Valkey keys of an identity's lease record and fencing token counter.
func (s StarIntel) Keys(id leaseclient.Identity) (lease, fence string) {
	at := s.Prefix + ":{" + strings.TrimPrefix(starIntelLockKey(id), leaseclient.LockKeyPrefix) + "}:"
	return at + "lease", at + "fence"
}

// run runs one of the StarIntel scripts and returns the resulting lease. It returns [ErrHeld] if
// the script refuses the operation.
func (s StarIntel) run(ctx context.Context, script *valkey.Lua, id leaseclient.Identity, args ...string) (*StarIntelLease, error) {
	lease, fence := s.Keys(id)
	v, err := script.Exec(ctx, s.Client, []string{lease, fence}, args).ToString()
	if valkey.IsValkeyNil(err) {
		return nil, ErrHeld
	}
	if err != nil {
		return nil, err
	}
	return parseStarIntel(v)
}

// parseStarIntel parses a StarIntel lease record, and strictly enforces the format that StarIntel
// documents.
func parseStarIntel(v string) (*StarIntelLease, error) {
	var fields map[string]json.RawMessage
	if err := json.Unmarshal([]byte(v), &fields); err != nil {
		return nil, fmt.Errorf("read StarIntel's record: %w", err)
	}
	if len(fields) != 20 {
		return nil, fmt.Errorf("StarIntel's lease record has %d fields instead of 20: %s", len(fields), v)
	}
	d := json.NewDecoder(bytes.NewReader([]byte(v)))
	d.DisallowUnknownFields()
	var l StarIntelLease
	if err := d.Decode(&l); err != nil {
		return nil, fmt.Errorf("read StarIntel's record: %w", err)
	}
	if _, err := d.Token(); !errors.Is(err, io.EOF) {
		return nil, errors.New("unexpected data after StarIntel's lease record")
	}
	if l.RecordVersion == nil || *l.RecordVersion != 1 || l.Identity == nil || starIntelLockKey(*l.Identity) != l.LockKey || l.Metadata[0] != '{' || l.State != "active" {
		return nil, fmt.Errorf("StarIntel would reject this lease record as invalid: %s", v)
	}
	return &l, nil
}

// Acquire acquires a lease for the principal who. It returns [ErrHeld] if the lock is already held.
func (s StarIntel) Acquire(ctx context.Context, id leaseclient.Identity, who string, ttl time.Duration) (*StarIntelLease, error) {
	one := 1
	b, err := json.Marshal(StarIntelLease{
		RecordVersion: &one, LockKey: starIntelLockKey(id), Identity: &id, LeaseID: "01K" + rand.Text()[:23], PrincipalID: who, ClientID: "starintel", CredentialID: "key_" + who,
		InstanceID: "server_1", TTLMillis: ttl.Milliseconds(), MaxLifetimeMillis: time.Hour.Milliseconds(), ExecutionID: "target-execution:" + rand.Text(), JobID: "job_1",
		TraceID: "01K" + rand.Text()[:23], RequestID: rand.Text(), Metadata: json.RawMessage(cmp.Or(s.Metadata, "{}")), State: "active",
	})
	if err != nil {
		return nil, err
	}
	return s.run(ctx, starIntelAcquire, id, string(b))
}

// Renew extends a lease.
func (s StarIntel) Renew(ctx context.Context, l *StarIntelLease, ttl time.Duration) (*StarIntelLease, error) {
	return s.run(ctx, starIntelRenew, *l.Identity, l.LeaseID, fmt.Sprint(l.Token), fmt.Sprint(ttl.Milliseconds()))
}

// End deletes a lease's record, as StarIntel does when it releases or revokes the lease. It reports
// whether the record existed.
func (s StarIntel) End(ctx context.Context, l *StarIntelLease) (bool, error) {
	lease, fence := s.Keys(*l.Identity)
	n, err := starIntelEnd.Exec(ctx, s.Client, []string{lease, fence}, []string{l.LeaseID, fmt.Sprint(l.Token)}).AsInt64()
	return n == 1, err
}

// Lease returns StarIntel's lease record for id, or nil if there is no record.
func (s StarIntel) Lease(ctx context.Context, id leaseclient.Identity) (*StarIntelLease, error) {
	key, _ := s.Keys(id)
	v, err := s.Client.Do(ctx, s.Client.B().Get().Key(key).Build()).ToString()
	if valkey.IsValkeyNil(err) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	return parseStarIntel(v)
}

// Counter returns the most recent fencing token issued for id, or 0 if no token has been issued.
func (s StarIntel) Counter(ctx context.Context, id leaseclient.Identity) (int64, error) {
	_, key := s.Keys(id)
	n, err := s.Client.Do(ctx, s.Client.B().Get().Key(key).Build()).AsInt64()
	if valkey.IsValkeyNil(err) {
		return 0, nil
	}
	return n, err
}
