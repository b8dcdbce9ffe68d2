package api_test

import (
	"bytes"
	"io"
	"maps"
	"net"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
)

// kind says which values of a member are wrong.
type kind int

const (
	component kind = iota
	identifier
	text
	duration
	token
	pageSize
	instant
	lockKey
	cursor
	filter
	object
)

// long returns a text of n bytes.
func long(n int) string { return strings.Repeat("a", n) }

// controls are texts with a character that no member may hold.
var controls = []any{"a\x00b", "a\nb", "a\x1bb", "a\u0085b", "a\tb\u007f"}

// invalidValues lists wrong values of a kind.
func invalidValues(k kind) []any {
	others := []any{nil, true, []any{}, []any{"a"}, fields{}, fields{"a": 1}}
	texts := append([]any{1, -1.5}, others...)
	numbers := append([]any{"", "1", "1e3", -1, -9223372036854775808.0, 1.5, 1e30, raw("9223372036854775808"), raw("1e400"), raw("123456789012345678901234567890")}, others...)
	switch k {
	case component:
		return slices.Concat(texts, controls, []any{
			"", long(257), strings.Repeat("é", 128) + "a", strings.Repeat("é", 129), long(5000), "../x", "a/b", "a..b", "/etc", `a\b`,
			"*", "{x}:*", "a*", "a?", "[a]", "{tag}", " ", "-a", "_a", "a b", "ǅ\u0323.", "a\u202eb",
		})
	case identifier:
		return slices.Concat(texts, controls, []any{
			"", long(257), long(100_000 / 4), "é", strings.Repeat("é", 128), "../x", "a..b", "/a", ".a", "a b", "*", "{x}:*", `a"b`, `a\b`, " a", "a%20b",
		})
	case text:
		return slices.Concat(texts, controls, []any{long(513), strings.Repeat("é", 256) + "a", strings.Repeat("é", 257), " ", " \u00a0 "})
	case duration:
		return slices.Concat(numbers, []any{raw("9223372036854775807"), raw("4611686018427388")})
	case token:
		return slices.Concat(numbers, []any{0, raw("9007199254740992"), raw("18446744073709551615"), raw("18446744073709551616")})
	case pageSize:
		return slices.Concat(numbers, []any{501, 1 << 40})
	case instant:
		return slices.Concat(texts, controls, []any{"", "soon", "2027-08-05", "2027-08-05T12:00:00", "2027-13-05T12:00:00Z", "2027-08-05 12:00:00Z", "1785931200000", long(100)})
	case lockKey:
		return slices.Concat(texts, []any{"", "x", "starintel:target-lease:v1:", "starintel:target-lease:v1:*", "starintel:target-lease:v2:" + long(43), "{x}:*", long(5000)})
	case cursor:
		return slices.Concat(texts, []any{"x", "0.", "*", "{x}:*", long(1024), long(1025), long(20_000), "é"})
	case filter:
		return slices.Concat(texts, []any{"", "tenant", "*", "owner ", "OWNER"})
	case object:
		return []any{nil, true, 1, "a", "", []any{}, []any{fields{}}}
	}
	return nil
}

// raw is a number as it stands in JSON.
type raw string

func (r raw) MarshalJSON() ([]byte, error) { return []byte(r), nil }

// identityKinds are the members that name an identity.
var identityKinds = map[string]kind{
	"tenant_id": component, "program_id": component, "target_namespace": component, "target_id": component, "actor_name": component,
	"workflow_name": component, "operation_class": component,
}

// and joins kinds of members.
func and(a map[string]kind, b map[string]kind) map[string]kind {
	out := maps.Clone(a)
	maps.Copy(out, b)
	return out
}

// badKinds lists every member of every operation.
func badKinds() map[string]map[string]kind {
	call := map[string]kind{"request_id": identifier, "deadline_at": instant}
	lease := and(call, map[string]kind{"lease_id": identifier, "fencing_token": token, "service_instance_id": identifier})
	take := and(call, map[string]kind{"lease_id": identifier, "fencing_token": token, "reason": text, "incident_id": identifier, "drain_ms": duration})
	return map[string]map[string]kind{
		"acquire": and(and(call, identityKinds), map[string]kind{
			"ttl_ms": duration, "maximum_lifetime_ms": duration, "wait_ms": duration, "service_instance_id": identifier,
			"execution_id": identifier, "job_id": identifier, "trace_id": identifier, "metadata": object,
			"heartbeat_ms": duration, "bind": filter,
		}),
		"renew": lease, "release": lease,
		"adopt": and(call, map[string]kind{
			"lock_key": lockKey, "lease_id": identifier, "fencing_token": token, "expires_at": instant, "execution_id": identifier, "trace_id": identifier,
		}),
		"adopt-starintel": and(and(call, identityKinds), map[string]kind{
			"lease_id": identifier, "fencing_token": token, "execution_id": identifier, "trace_id": identifier,
		}),
		"inspect": and(and(call, identityKinds), map[string]kind{"lease_id": identifier}),
		"list": and(call, map[string]kind{
			"by": filter, "tenant_id": component, "program_id": component, "owner_principal_id": identifier, "target_namespace": component,
			"target_id": component, "cursor": cursor, "limit": pageSize,
		}),
		"history":       and(and(call, identityKinds), map[string]kind{"cursor": cursor, "limit": pageSize}),
		"force-release": take, "revoke": take,
	}
}

// validRequest returns a request that would be granted but for the member under test.
func validRequest(op, member string, held, other fields) fields {
	switch op {
	case "acquire":
		return acquireBody(identity("free"))
	case "renew", "release":
		return held
	case "force-release", "revoke":
		return held.without("service_instance_id").and(fields{"reason": "r", "incident_id": "i"})
	case "adopt":
		return other
	case "adopt-starintel":
		return other.without("lock_key").without("expires_at").and(identityBody(identity("other")))
	case "inspect":
		if member == "lease_id" {
			return fields{}
		}
		return identityBody(identity("held"))
	case "list":
		body := fields{"tenant_id": "tenant-main", "program_id": "program-a"}
		switch member {
		case "owner_principal_id":
			body["by"] = "owner"
		case "target_namespace", "target_id":
			body = body.and(fields{"by": "target", "target_namespace": "ns", "target_id": "held"})
		}
		return body
	}
	return identityBody(identity("held"))
}

func TestEveryInvalidFieldIsRefusedByNameAndChangesNothing(t *testing.T) {
	f := newFixture(t, func(s *settings) { s.api.Classes = []string{"default"} })
	c := f.holder(t, "a", fullGrant())
	l := c.acquire(t, "held")
	before := f.dump(t)
	for op, kinds := range badKinds() {
		t.Run(op, func(t *testing.T) {
			for member, k := range kinds {
				for _, v := range invalidValues(k) {
					body := encode(t, validRequest(op, member, holderBody(l), envelope(l)).and(fields{member: v}))
					a := c.callInvalid(t, op, body)
					assert.Equal(t, leaseclient.CodeInvalid, a.Code, "%s %.60q %s", member, v, a.raw)
					assert.True(t, strings.HasPrefix(a.Msg, member+": "), "%q has the wrong beginning: %s %.60q %s", a.Msg, member, v, a.raw)
					if s, ok := v.(string); ok && len(s) > 4 && strings.Contains(a.Msg, s) {
						t.Errorf("%s: the answer repeats the value: %s", member, a.raw)
					}
				}
			}
			f.unchanged(t, before)
		})
	}
}

func TestInvalidFieldTableCoversOpenAPISpec(t *testing.T) {
	for op, members := range requestFields(t) {
		if want := slices.Sorted(maps.Keys(badKinds()[op])); !slices.Equal(members, want) {
			t.Errorf("%s: the document has %v, the table %v", op, members, want)
		}
	}
}

func TestValuesAtTheirLimitsAreAccepted(t *testing.T) {
	f := newFixture(t)
	c := f.holder(t, "a", fullGrant())
	id := identity("x")
	id.TargetID, id.ActorName, id.TenantID = strings.Repeat("é", 128), long(256), "a:b.c_d-e"
	body := identityBody(id).and(fields{"request_id": long(256)})
	a := c.want(t, "acquire", body, leaseclient.CodeAcquired)
	rec := f.record(t, id)
	if rec["target_id"] != id.TargetID || rec["request_id"] != long(256) || len(rec["execution_id"]) > 256 || rec["execution_id"] == "" {
		t.Errorf("the store holds %v", rec)
	}
	if b := c.want(t, "acquire", body, leaseclient.CodeAcquired); !b.Replayed || b.Lease.LeaseID != a.Lease.LeaseID {
		t.Errorf("derived identifiers differ from one time to the next: %s", b.raw)
	}
	admin := f.holder(t, "admin", fullGrant())
	r := revokeBody(a.Lease).and(fields{"reason": strings.Repeat("é", 256), "incident_id": long(256)})
	admin.want(t, "force-release", r, leaseclient.CodeReleased)
	admin.want(t, "list", fields{"tenant_id": "t", "program_id": "p", "limit": 500}, leaseclient.CodeListed)
}

func TestEquivalentIdentitiesAreOneLock(t *testing.T) {
	f := newFixture(t)
	c := f.holder(t, "a", fullGrant())
	c.acquire(t, "café")
	c.want(t, "acquire", acquireBody(identity("x")).and(fields{"target_id": "  CAFE\u0301 ", "tenant_id": "Tenant-MAIN"}), leaseclient.CodeConflict)
}

func TestClassOutsideTheClosedListIsRefused(t *testing.T) {
	f := newFixture(t, func(s *settings) { s.api.Classes = []string{"default", "bulk"} })
	c := f.holder(t, "a", fullGrant())
	c.want(t, "acquire", acquireBody(identity("x")).and(fields{"operation_class": "bulk"}), leaseclient.CodeAcquired)
	for _, op := range []string{"acquire", "inspect", "history"} {
		body := identityBody(identity("x")).and(fields{"operation_class": "other"})
		a := c.want(t, op, body, leaseclient.CodeInvalid)
		assert.True(t, strings.HasPrefix(a.Msg, "operation_class: "), "%q has the wrong beginning: %s %s", a.Msg, op, a.raw)
	}
}

// nested is an object of a depth.
func nested(depth int) string {
	return strings.Repeat(`{"a":`, depth) + "1" + strings.Repeat("}", depth)
}

func TestBodiesThatAreNotOneStrictObjectAreRefused(t *testing.T) {
	f := newFixture(t)
	c := f.local()
	before := f.dump(t)
	metadata := func(object string) string {
		return `{"target_namespace":"ns","target_id":"x","actor_name":"a","metadata":` + object + `}`
	}
	for _, tc := range []struct{ name, body, field string }{
		{"array", `[]`, "body"}, {"array of objects", `[{"target_id":"x"}]`, "body"}, {"text", `"x"`, "body"}, {"number", `1`, "body"}, {"null", `null`, "body"},
		{"cut off", `{"target_id":"x"`, "body"}, {"cut off in a text", `{"target_id":"x`, "body"}, {"no value", `{"target_id":}`, "body"},
		{"trailing object", `{"target_id":"x"}{}`, "body"}, {"trailing text", `{"target_id":"x"} x`, "body"}, {"trailing comma", `{"target_id":"x",}`, "body"},
		{"invalid UTF-8 in a value", "{\"target_id\":\"\xff\"}", "body"}, {"invalid UTF-8 in a name", "{\"\xc3\":1}", "body"}, {"UTF-16", "\xff\xfe{\x00}\x00", "body"},
		{"byte order mark", "\ufeff{}", "body"}, {"comment", `{/**/}`, "body"}, {"single quotes", `{'a':1}`, "body"}, {"NaN", `{"ttl_ms":NaN}`, "body"},
		{"unknown field", `{"target":"x"}`, "body"}, {"lock key", `{"lock_key":"x"}`, "body"}, {"owner", `{"owner_principal_id":"x"}`, "body"},
		{"other case", `{"Target_ID":"x"}`, "body"}, {"empty name", `{"":1}`, "body"},
		{"twice", `{"target_id":"x","target_id":"y"}`, "target_id"}, {"twice by escapes", `{"target_id":"x","targ\u0065t_id":"x"}`, "target_id"},
		{"twice in metadata", metadata(`{"a":1,"a":1}`), "metadata"}, {"twice deep in metadata", metadata(`{"a":[{"b":{"c":1,"c":2}}]}`), "metadata"},
		{"deep", metadata(nested(40)), "metadata"}, {"very deep", metadata(nested(9000)), "metadata"},
		{"deep lists", metadata(`{"a":` + strings.Repeat("[", 9000) + strings.Repeat("]", 9000) + `}`), "metadata"}, {"deep at the top", nested(20_000 / 6), "body"},
		{"metadata too deep", metadata(nested(5)), "metadata"}, {"metadata list too deep", metadata(`{"a":[[[[1]]]]}`), "metadata"},
		{"metadata too long", metadata(`{"a":"` + long(4096) + `"}`), "metadata"}, {"metadata number", metadata(`{"a":1e400}`), "metadata"},
		{"metadata of many members", metadata(`{` + manyFields(65) + `}`), "metadata"}, {"metadata with an empty name", metadata(`{"":1}`), "metadata"},
		{"metadata with a control character", metadata(`{"a\u0007":1}`), "metadata"}, {"metadata with a long name", metadata(`{"` + long(257) + `":1}`), "metadata"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			a := c.callInvalid(t, "acquire", []byte(tc.body))
			assert.Equal(t, leaseclient.CodeInvalid, a.Code, "%s", a.raw)
			assert.True(t, strings.HasPrefix(a.Msg, tc.field+": "), "%q has the wrong beginning: %s", a.Msg, a.raw)
		})
	}
	f.unchanged(t, before)
}

// manyFields are n members of an object.
func manyFields(n int) string {
	var list []string
	for i := range n {
		list = append(list, `"m`+itoa(uint64(i))+`":1`)
	}
	return strings.Join(list, ",")
}

func TestMetadataThatLooksLikeACredentialIsRefused(t *testing.T) {
	f := newFixture(t)
	c := f.local()
	before := f.dump(t)
	for _, m := range []fields{
		{"password": "x"}, {"db_passwd": "x"}, {"client_secret": "x"}, {"api-key": "x"}, {"apikey": "x"}, {"Authorization": "x"}, {"cookie": "x"},
		{"access_token": "x"}, {"private_key": "x"}, {"connection_string": "x"}, {"dsn": "x"}, {"a": fields{"b": fields{"Credentials": 1}}}, {"a": []any{fields{"bearer": 1}}},
		{"a": "Bearer abcdefgh12345678"}, {"a": "basic dXNlcjpwYXNz"}, {"a": "star_sk_v1_key_x_y"}, {"a": []any{"x", "see star_sk_v1_key"}},
		{"a": "-----BEGIN RSA PRIVATE KEY-----"}, {"a": "eyJhbGciOiJIUzI1NiJ9.eyJzdWIiOiIxMjM0NTY3ODkwIn0.x"}, {"a": "AKIAABCDEFGHIJKLMNOP"},
		{"a": "ghp_abcdefghijklmnopqrstuvwxyz"}, {"a": "xoxb-1234567890-abc"}, {"a": "sk-abcdefghijklmnopqrstuvwx"}, {"a": "amqp://user:hunter2@host/"}, {"a": "https://:pw@host"},
		{"a": "user:hunter2@tcp(host)/db"}, {"a": "user:hunter2@unix(/a.sock)/db"}, {"a": "user:hunter2@/db"}, {"a": "user:hunter2@host:5432/db"},
		{"a": "Server=db;User Id=x;Password=hunter2"}, {"a": "host=db user=x password=hunter2"}, {"a": "AccountName=x;AccountKey=hunter2=="},
	} {
		a := c.call(t, "acquire", identityBody(identity("x")).and(fields{"metadata": m}))
		assert.Equal(t, leaseclient.CodeInvalid, a.Code, "%v: %s", m, a.raw)
		assert.True(t, strings.HasPrefix(a.Msg, "metadata: "), "%q has the wrong beginning: %v %s", a.Msg, m, a.raw)
		assert.NotContains(t, a.Msg, "hunter2", "%v: %s", m, a.raw)
	}
	f.unchanged(t, before)
	c.want(t, "acquire", identityBody(identity("x")).and(fields{"metadata": fields{"token_count": 3, "note": "the bearer of news, mailto:a@example.com, image:1@sha256:12", "a": fields{"b": fields{"c": []any{1}}}}}), leaseclient.CodeAcquired)
}

func TestMetadataWithAnAddressIsNoCredential(t *testing.T) {
	f := newFixture(t)
	for i, text := range []string{
		"sip:alice@pbx:5060/x", "sips:alice@pbx:5061/x", "xmpp:alice@example.org:5222/phone", "owner:alice@host:8080/inbox",
		"meeting 12:30@(home)", "checkout:main@/srv/build",
	} {
		request := identityBody(identity("x" + strings.Repeat("y", i))).and(fields{"metadata": fields{"a": text}})
		if a := f.local().call(t, "acquire", request); a.Code != leaseclient.CodeAcquired {
			t.Errorf("the metadata %q is refused: %s", text, a.raw)
		}
	}
}

func TestBodyOfTenMegabytesIsTooLarge(t *testing.T) {
	f := newFixture(t)
	before := f.dump(t)
	for _, c := range []caller{f.local(), f.holder(t, "a", fullGrant())} {
		for name, body := range map[string]io.Reader{
			"with its length": bytes.NewReader(bytes.Repeat([]byte(" "), 10<<20)), "in chunks": io.LimitReader(spaces{}, 10<<20),
		} {
			r := c.request(t, "acquire", nil)
			r.Body = io.NopCloser(body)
			if r.ContentLength = -1; name == "with its length" {
				r.ContentLength = 10 << 20
			}
			a := c.do(t, "acquire", r)
			assert.Equal(t, leaseclient.CodeTooLarge, a.Code, "%s: %s", name, a.raw)
		}
	}
	f.unchanged(t, before)
}

// spaces reads as white space without an end.
type spaces struct{}

func (spaces) Read(b []byte) (int, error) {
	for i := range b {
		b[i] = ' '
	}
	return len(b), nil
}

// startRequest opens a connection and sends the beginning of a request whose body is
// longer than what comes.
func startRequest(t *testing.T, f *fixture) net.Conn {
	t.Helper()
	conn, err := net.Dial("unix", f.socket)
	require.NoError(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	_, err = io.WriteString(conn, "POST /v1/leases/acquire HTTP/1.1\r\nHost: x\r\nX-Correlation-Id: corr_slow\r\nContent-Length: 100\r\n\r\n{\"target_id\":")
	require.NoError(t, err)
	return conn
}

func TestBodyThatComesTooSlowlyIsRefusedAndTheConnectionEnds(t *testing.T) {
	f := newFixture(t, func(s *settings) { s.api.BodyTimeout = 20 * time.Millisecond })
	conn := startRequest(t, f)
	b, err := io.ReadAll(conn)
	require.NoError(t, err)
	s := string(b)
	assert.True(t, strings.HasPrefix(s, "HTTP/1.1 400 "), "%q has the wrong beginning", s)
	assert.Contains(t, s, "body: was not received within 20ms")
	assert.Contains(t, s, "Connection: close")
	if e := f.eventsOf("corr_slow"); len(e) != 1 || e[0].Code != leaseclient.CodeInvalid {
		t.Errorf("events %+v", e)
	}
}

func TestBodyThatIsCutOffIsRefusedAndChangesNothing(t *testing.T) {
	f := newFixture(t)
	before := f.dump(t)
	conn := startRequest(t, f)
	require.NoError(t, conn.(*net.UnixConn).CloseWrite())
	b, err := io.ReadAll(conn)
	require.NoError(t, err)
	s := string(b)
	assert.True(t, strings.HasPrefix(s, "HTTP/1.1 400 "), "%q has the wrong beginning", s)
	assert.Contains(t, s, "body: was truncated")
	if e := f.eventsOf("corr_slow"); len(e) != 1 || e[0].Code != leaseclient.CodeInvalid {
		t.Errorf("events %+v", e)
	}
	f.unchanged(t, before)
}

func TestEmptyBodyAsksForTheDefaults(t *testing.T) {
	f := newFixture(t)
	a := f.local().callInvalid(t, "list", nil)
	assert.Equal(t, leaseclient.CodeListed, a.Code, "%s", a.raw)
	a = f.local().callInvalid(t, "acquire", nil, func(r *http.Request) { r.Header.Del("Content-Type") })
	assert.Equal(t, leaseclient.CodeInvalid, a.Code, "%s", a.raw)
	assert.True(t, strings.HasPrefix(a.Msg, "target_namespace: "), "%q has the wrong beginning: %s", a.Msg, a.raw)
}
