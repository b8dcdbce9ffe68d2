package workers

import (
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"net"
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
)

// hash is what the file holds of a token.
func hash(token string) string {
	sum := sha256.Sum256([]byte(token))
	return hex.EncodeToString(sum[:])
}

// ident is an identity by its target.
func ident(target string) leaseclient.Identity {
	return leaseclient.Identity{TenantID: "t", ProgramID: "p", TargetNamespace: "ns", TargetID: target, ActorName: "a", WorkflowName: "default", OperationClass: "default"}
}

const (
	tokenA = "0123456789abcdef-a"
	tokenB = "0123456789abcdef-b"
)

func TestAdmit(t *testing.T) {
	ws, err := Parse(fmt.Appendf(nil, `
version: 1
workers:
  - {name: both, uid: 7, token_sha256: %s, leases: [{target_id: "x*"}]}
  - {name: user, uid: 7, leases: [{target_namespace: ns, target_id: y}, {actor_name: other}]}
  - {name: token, token_sha256: %s, leases: [{}]}
`, hash(tokenA), hash(tokenB)))
	require.NoError(t, err)
	for _, tc := range []struct {
		uid   int
		err   error
		token string
		want  string
		may   string
	}{
		{7, nil, tokenA, "both", "x1"},
		{7, nil, "", "user", "y"},
		{7, nil, "wrong, and long enough", "user", "y"},
		{8, nil, tokenA, "", ""},
		{8, nil, tokenB, "token", "z"},
		{-1, errNoUser, tokenB, "token", "z"},
		{-1, errNoUser, tokenA, "", ""},
		{8, nil, "", "", ""},
		{7, nil, tokenB, "user", "y"},
	} {
		w, err := ws.Admit(PeerWithUID(tc.uid, tc.err), tc.token)
		if tc.want == "" {
			if !errors.Is(err, ErrUnknown) {
				t.Errorf("%+v: admitted %+v, %v", tc, w, err)
			}
			continue
		}
		if err != nil || w.Name != tc.want {
			t.Errorf("%+v: the worker is %+v, %v", tc, w, err)
			continue
		}
		for _, target := range []string{"x1", "y", "z"} {
			if got, want := w.Allows(ident(target)), target == tc.may || tc.may == "z"; got != want {
				t.Errorf("%s may use %s: %v", w.Name, target, got)
			}
		}
	}
	if got := fmt.Sprint(ws.UIDs()); got != "[7 7]" {
		t.Errorf("users %s", got)
	}
	name, need := ws.NeedTokens()
	assert.True(t, need, "need is false: %s", name)
	assert.Equal(t, "both", name)
}

func TestParseRefuses(t *testing.T) {
	line := func(rest string) string { return "version: 1\nworkers:\n  - {name: a, " + rest + "}\n" }
	many := func(n int, each string) string { return "[" + strings.Repeat(each+",", n) + "]" }
	for text, want := range map[string]string{
		"":                                                 "the file is empty",
		line("uid: 7, leases: [{target_id: *}]"):           "put quotes around any value that begins with *",
		line("user: 7, leases: [{}]"):                      `line 3: workers[0]: unknown field "user"`,
		line("uid: 7, uid: 8"):                             `duplicate field "uid"`,
		line("uid: 7, leases: {target_id: x}"):             "line 3: workers[0].leases: must be a list",
		line("uid: 7, leases: [x]"):                        "workers[0].leases[0]: must be a mapping; valid fields are tenant_id",
		line("uid: 7, leases: [{target_id: {x}}]"):         "leases[0].target_id: must be a string",
		"version: 1\n":                                     "lists no workers",
		"version: 2\nworkers: [{}]\n":                      "unsupported workers file version 2",
		"version: 1\nworker: []\n":                         `line 2: unknown field "worker", did you mean "workers"`,
		line("leases: [{}]"):                               "set uid or token_sha256",
		line("uid: 7"):                                     "leases is empty",
		line("uid: -1, leases: [{}]"):                      "uid must not be negative",
		line("uid: me, leases: [{}]"):                      "line 3: workers[0].uid: must be a number",
		line("uid: 7, leases: [{target: x}]"):              `line 3: workers[0]: leases[0]: unknown field "target"`,
		line(`uid: 7, leases: [{target_id: 'a\'}]`):        "leases[0].target_id",
		line("token_sha256: abcd, leases: [{}]"):           "64 hexadecimal digits",
		line("uid: 7, leases: [{}]") + "---\nversion: 1\n": "only one YAML document",
		"version: 1\nworkers:\n  - {name: 'a b', uid: 1, leases: [{}]}\n":      "name",
		line("uid: 7, leases: [{}]") + "  - {name: a, uid: 8, leases: [{}]}\n": "as an earlier entry",
		line("uid: 7, leases: [{}]") + "  - {name: b, uid: 7, leases: [{}]}\n": "as an earlier entry",
		"version: 1\nworkers: " + many(MaxWorkers+1, "{}"):                     "more than 1000 workers",
		line("uid: 7, leases: " + many(maxScopes+1, "{}")):                     "more than 100 lease patterns",
		line("uid: 7, leases: [{actor_name: !!binary gA==}]"):                  "not valid UTF-8",
		"#" + strings.Repeat("x", MaxBytes):                                    "larger than",
	} {
		if _, err := Parse([]byte(text)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%.80s: %v, want %q", text, err, want)
		}
	}
}

func FuzzParse(f *testing.F) {
	f.Add([]byte("version: 1\nworkers: [{name: a, uid: 7, leases: [{target_id: x*}]}]\n"))
	f.Add([]byte("version: 1\nworkers: [{name: a, token_sha256: " + hash(tokenA) + ", leases: [{}]}]\n"))
	f.Fuzz(func(t *testing.T, data []byte) {
		ws, err := Parse(data)
		if err != nil {
			return
		}
		// Nobody is let in who shows nothing and is nobody.
		if w, err := ws.Admit(PeerWithUID(-1, errNoUser), ""); err == nil {
			t.Errorf("%s is everybody", w.Name)
		}
	})
}

func TestUserOfAPeer(t *testing.T) {
	for _, addr := range []string{"127.0.0.1:0", "[::1]:0", "[::]:0"} {
		ln, err := net.Listen("tcp", addr)
		require.NoError(t, err)
		defer ln.Close()
		_, port, _ := net.SplitHostPort(ln.Addr().String())
		hosts := []string{"127.0.0.1", "::1"}
		if host, _, _ := net.SplitHostPort(addr); host != "::" {
			hosts = []string{host}
		}
		for _, host := range hosts {
			c, err := net.Dial("tcp", net.JoinHostPort(host, port))
			require.NoError(t, err)
			s, err := ln.Accept()
			require.NoError(t, err)
			if uid, err := PeerOf(s).UID(); err != nil || uid != os.Getuid() {
				t.Errorf("%s from %s: %d, %v", addr, host, uid, err)
			}
			// Whoever has hung up is nobody.
			gone := PeerOf(s)
			_ = c.Close()
			var one [1]byte
			_, _ = s.Read(one[:])
			if uid, err := gone.UID(); err == nil {
				t.Errorf("a peer that is gone has the user %d", uid)
			}
			_ = s.Close()
		}
	}
	a, b := net.Pipe()
	defer a.Close()
	defer b.Close()
	for what, p := range map[string]*Peer{"a pipe": PeerOf(a), "a request from nowhere": PeerFrom(t.Context())} {
		if uid, err := p.UID(); err == nil {
			t.Errorf("%s has the user %d", what, uid)
		}
	}
}
