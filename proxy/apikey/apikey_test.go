package apikey

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
)

var pepper = []byte(strings.Repeat("p", MinPepperBytes))

// newFile makes a file with one key.
func newFile(t *testing.T) (File, *Key, string) {
	t.Helper()
	f := OpenFile(filepath.Join(t.TempDir(), "keys.json"))
	k, text, err := f.Create(Key{
		PrincipalID: "prn_1", ClientID: "client_1",
		Grant: Grant{Capabilities: []Capability{Lease}, Allow: []Rule{{"*", "*", "*", "*"}}},
	}, pepper)
	require.NoError(t, err)
	return f, k, text
}

// verifier opens a verifier.
func verifier(t *testing.T, f File) *Verifier {
	t.Helper()
	v, err := NewVerifier(f, pepper)
	require.NoError(t, err)
	return v
}

func TestKeyIsVerifiedAndItsSecretIsKeptNowhere(t *testing.T) {
	f, k, text := newFile(t)
	v := verifier(t, f)
	for range 2 {
		got, err := v.Verify(t.Context(), text)
		require.NoError(t, err)
		require.Equal(t, k.ID, got.ID, "%+v", got)
		require.Equal(t, "prn_1", got.PrincipalID, "%+v", got)
	}
	b, err := os.ReadFile(f.path)
	require.NoError(t, err)
	_, secret, _ := split(text)
	if strings.Contains(string(b), secret) || !strings.Contains(string(b), "$argon2id$") {
		t.Errorf("the file holds %s", b)
	}
	for name := range v.cached {
		if strings.Contains(string(name[:]), secret[:8]) {
			t.Error("the memory holds the secret")
		}
	}
	if len(v.cached) != 1 {
		t.Errorf("%d remembered", len(v.cached))
	}
}

func TestAllBadCredentialsGetSameError(t *testing.T) {
	f, k, text := newFile(t)
	old, oldText, err := f.Create(Key{PrincipalID: "p", ClientID: "c", ExpiresAt: time.Now().Add(-time.Second)}, pepper)
	require.NoError(t, err)
	gone, goneText, err := f.Create(Key{PrincipalID: "p", ClientID: "c"}, pepper)
	require.NoError(t, err)
	_, err = f.Revoke(gone.ID)
	require.NoError(t, err)
	v := verifier(t, f)
	_, secret, _ := split(text)
	for name, bad := range map[string]string{
		"empty": "", "other form": "Bearer x", "prefix only": Prefix, "no secret": Prefix + k.ID + "_", "no id": Prefix + "_" + secret,
		"unknown id": format("key_unknown", secret), "wrong secret": format(k.ID, newSecret()), "longer": text + "a", "shorter": text[:len(text)-1],
		"another key's secret": format(old.ID, secret), "expired": oldText, "revoked": goneText,
		"upper case": strings.ToUpper(text), "too long": text + strings.Repeat("a", 1000), "next version": strings.Replace(text, "_v1_", "_v2_", 1),
	} {
		if k, err := v.Verify(t.Context(), bad); assert.ErrorIs(t, err, ErrInvalid, "%s: %v", name, k) {
			assert.Equal(t, err.Error(), ErrInvalid.Error(), "%s: %v", name, k)
			assert.Nil(t, k, name)
		}
	}
}

func TestRevocationAppliesToNextRequest(t *testing.T) {
	f, k, text := newFile(t)
	v := verifier(t, f)
	_, err := v.Verify(t.Context(), text)
	require.NoError(t, err)
	first, err := f.Revoke(k.ID)
	require.NoError(t, err)
	require.False(t, first.RevokedAt.IsZero(), "first.RevokedAt.IsZero() is true: %+v", first)
	if _, err := v.Verify(t.Context(), text); !errors.Is(err, ErrInvalid) {
		t.Errorf("after revocation: %v", err)
	}
	again, err := f.Revoke(k.ID)
	if err != nil || !again.RevokedAt.Equal(first.RevokedAt) {
		t.Errorf("twice: %+v %v", again, err)
	}
	if _, err := f.Revoke("key_none"); !errors.Is(err, ErrNoKey) {
		t.Errorf("unknown: %v", err)
	}
}

func TestCachedKeyExpires(t *testing.T) {
	f, _, text := newFile(t)
	v := verifier(t, f)
	now := time.Now()
	v.now = func() time.Time { return now }
	_, err := v.Verify(t.Context(), text)
	require.NoError(t, err)
	for name, e := range v.cached {
		e.hash = "another"
		v.cached[name] = e
	}
	// The memory is of another hash, so the key is verified anew.
	_, err = v.Verify(t.Context(), text)
	assert.NoError(t, err)
	v.mu.Lock()
	for _, k := range v.keys {
		k.ExpiresAt = now.Add(time.Minute)
	}
	v.mu.Unlock()
	now = now.Add(2 * time.Minute)
	if _, err := v.Verify(t.Context(), text); !errors.Is(err, ErrInvalid) {
		t.Errorf("after its end: %v", err)
	}
}

func TestUnsafeFileRefusesEverybody(t *testing.T) {
	for name, damage := range map[string]func(path string) error{
		"mode":    func(p string) error { return os.Chmod(p, 0o640) },
		"gone":    os.Remove,
		"garbage": func(p string) error { return os.WriteFile(p, []byte("{"), 0o600) },
		"unknown field": func(p string) error {
			return os.WriteFile(p, []byte(`{"version":1,"keys":[],"extra":1}`), 0o600)
		},
		"version":  func(p string) error { return os.WriteFile(p, []byte(`{"version":2,"keys":[]}`), 0o600) },
		"trailing": func(p string) error { return os.WriteFile(p, []byte(`{"version":1,"keys":[]} x`), 0o600) },
		"null key": func(p string) error { return os.WriteFile(p, []byte(`{"version":1,"keys":[null]}`), 0o600) },
	} {
		t.Run(name, func(t *testing.T) {
			f, _, text := newFile(t)
			v := verifier(t, f)
			_, err := v.Verify(t.Context(), text)
			require.NoError(t, err)
			require.NoError(t, damage(f.path))
			k, err := v.Verify(t.Context(), text)
			assert.Error(t, err, "%v", k)
			assert.NotErrorIs(t, err, ErrInvalid, "%v", k)
			assert.Nil(t, k, "%v", err)
			if _, err := NewVerifier(f, pepper); err == nil {
				t.Error("a new verifier takes it")
			}
		})
	}
	if _, err := NewVerifier(OpenFile("/nowhere"), pepper[:8]); err == nil || !strings.Contains(err.Error(), "pepper") {
		t.Errorf("short pepper: %v", err)
	}
}

func TestAnotherPepperMatchesNothing(t *testing.T) {
	f, _, text := newFile(t)
	v, err := NewVerifier(f, []byte(strings.Repeat("q", MinPepperBytes)))
	require.NoError(t, err)
	_, err = v.Verify(t.Context(), text)
	assert.ErrorIs(t, err, ErrInvalid)
}

func TestVerificationIsBoundedAndEndsWithItsContext(t *testing.T) {
	f, _, text := newFile(t)
	v := verifier(t, f)
	for range maxConcurrentHashes {
		v.slots <- struct{}{}
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	_, err := v.Verify(ctx, text)
	assert.ErrorIs(t, err, context.Canceled)
}

func TestBeforeHashIsCalledExceptForCachedKeys(t *testing.T) {
	f, _, text := newFile(t)
	v := verifier(t, f)
	announced := 0
	v.BeforeHash = func() { announced++ }

	for _, credential := range []string{text, text, "wrong"} {
		_, _ = v.Verify(t.Context(), credential)
	}

	assert.Equal(t, 2, announced)
}

func TestConcurrentChangesAreAllKept(t *testing.T) {
	f, _, _ := newFile(t)
	var wg sync.WaitGroup
	for range 4 {
		wg.Go(func() {
			_, _, err := f.Create(Key{PrincipalID: "p", ClientID: "c"}, pepper)
			assert.NoError(t, err)
		})
	}
	wg.Wait()
	keys, err := f.List()
	if err != nil || len(keys) != 5 {
		t.Errorf("%d keys, %v", len(keys), err)
	}
	fi, err := os.Stat(f.path)
	if err != nil || fi.Mode().Perm() != 0o600 {
		t.Errorf("mode %v, %v", fi.Mode(), err)
	}
}

func TestScopesGrantNothingByDefaultAndDenialWins(t *testing.T) {
	id, err := leaseclient.Identity{TenantID: "t1", ProgramID: "p1", TargetNamespace: "ns", TargetID: "x-1", ActorName: "a1"}.Normalize()
	require.NoError(t, err)
	all := Rule{"*", "*", "*", "*"}
	for name, c := range map[string]struct {
		allow, deny []Rule
		want        bool
	}{
		"nothing":          {nil, nil, false},
		"everything":       {[]Rule{all}, nil, true},
		"exact":            {[]Rule{{"t1", "p1", "a1", "ns/x-1"}}, nil, true},
		"begins":           {[]Rule{{"t*", "p1", "a*", "ns/x-*"}}, nil, true},
		"namespace":        {[]Rule{{"t1", "p1", "a1", "ns/*"}}, nil, true},
		"other tenant":     {[]Rule{{"t2", "*", "*", "*"}}, nil, false},
		"other program":    {[]Rule{{"*", "p2", "*", "*"}}, nil, false},
		"other actor":      {[]Rule{{"*", "*", "a2", "*"}}, nil, false},
		"other target":     {[]Rule{{"*", "*", "*", "ns/x-2"}}, nil, false},
		"empty part":       {[]Rule{{"t1", "p1", "", "*"}}, nil, false},
		"denied":           {[]Rule{all}, []Rule{{"*", "*", "*", "ns/x-*"}}, false},
		"other denied":     {[]Rule{all}, []Rule{{"*", "*", "*", "ns/y"}}, true},
		"second rule":      {[]Rule{{"t2", "*", "*", "*"}, {"t1", "*", "*", "*"}}, nil, true},
		"prefix of tenant": {[]Rule{{"t", "*", "*", "*"}}, nil, false},
	} {
		assert.Equal(t, c.want, (Grant{Allow: c.allow, Deny: c.deny}).Covers(id), name)
	}
	for name, g := range map[string]Grant{
		"capability": {Capabilities: []Capability{"targets:everything"}},
		"star":       {Allow: []Rule{{"a*b", "*", "*", "*"}}},
		"upper case": {Allow: []Rule{{"T1", "*", "*", "*"}}},
		"target":     {Allow: []Rule{{"*", "*", "*", "x"}}},
		"long":       {Deny: []Rule{{strings.Repeat("x", 1000), "*", "*", "*"}}},
	} {
		err := g.Validate()
		assert.Equal(t, leaseclient.CodeInvalid, leaseclient.CodeOf(err), "%s: %v", name, err)
	}
}

func FuzzSplit(f *testing.F) {
	f.Add("star_sk_v1_key_abc_secret")
	f.Add("star_sk_v1__")
	f.Fuzz(func(t *testing.T, text string) {
		if id, secret, ok := split(text); ok && format(id, secret) != text {
			t.Errorf("%q became %q and %q", text, id, secret)
		}
	})
}

func TestRotatedKeyStaysValidDuringOverlap(t *testing.T) {
	f, k, text := newFile(t)
	v := verifier(t, f)
	now := time.Now().UTC()
	at := now
	v.now = func() time.Time { return at }
	old, made, next, err := f.Rotate(k.ID, time.Hour, now, pepper)
	require.NoError(t, err)
	if old.ID != k.ID || made.ID == k.ID || made.PrincipalID != k.PrincipalID || !slices.Equal(made.Allow, k.Allow) || !slices.Equal(made.Capabilities, k.Capabilities) || !made.ExpiresAt.IsZero() {
		t.Errorf("old %+v, made %+v", old, made)
	}
	for _, step := range []struct {
		after    time.Duration
		old, new bool
	}{{0, true, true}, {59 * time.Minute, true, true}, {61 * time.Minute, false, true}} {
		at = now.Add(step.after)
		_, errOld := v.Verify(t.Context(), text)
		got, errNew := v.Verify(t.Context(), next)
		if (errOld == nil) != step.old || (errNew == nil) != step.new || errNew == nil && got.ID != made.ID {
			t.Errorf("after %v: the old one %v, the new one %v", step.after, errOld, errNew)
		}
	}
	// At once.
	at = now
	_, third, last, err := f.Rotate(made.ID, 0, now, pepper)
	require.NoError(t, err)
	if _, err := v.Verify(t.Context(), next); !errors.Is(err, ErrInvalid) {
		t.Errorf("it still counts: %v", err)
	}
	if got, err := v.Verify(t.Context(), last); assert.NoError(t, err) {
		assert.Equal(t, third.ID, got.ID, "%+v", got)
	}
	// An end that it had stays its end.
	end := now.Add(30 * time.Minute).Truncate(time.Second)
	short, _, err := f.Create(Key{PrincipalID: "p", ClientID: "c", ExpiresAt: end}, pepper)
	require.NoError(t, err)
	if old, made, _, err := f.Rotate(short.ID, time.Hour, now, pepper); assert.NoError(t, err) {
		assert.True(t, old.ExpiresAt.Equal(end), "old.ExpiresAt.Equal(end) is false: %+v %+v", old, made)
		assert.True(t, made.ExpiresAt.Equal(end), "made.ExpiresAt.Equal(end) is false: %+v %+v", old, made)
	}
	keys, err := f.List()
	require.NoError(t, err)
	for name, tc := range map[string]struct {
		id      string
		overlap time.Duration
		pepper  []byte
		want    string
	}{
		"unknown":  {"key_none", time.Hour, pepper, "no API key has that ID"},
		"revoked":  {made.ID, time.Hour, pepper, "is revoked"},
		"expired":  {k.ID, time.Hour, pepper, "has expired"},
		"negative": {third.ID, -1, pepper, "overlap"},
		"too long": {third.ID, MaxOverlap + 1, pepper, "overlap"},
		"pepper":   {third.ID, time.Hour, pepper[:8], "pepper"},
	} {
		if _, _, text, err := f.Rotate(tc.id, tc.overlap, now.Add(2*time.Hour), tc.pepper); assert.Error(t, err, name) {
			assert.Empty(t, text, "%s: %v", name, err)
			assert.ErrorContains(t, err, tc.want, name)
		}
	}
	if after, err := f.List(); err != nil || len(after) != len(keys) {
		t.Errorf("a refused rotation has changed the file: %d keys, %d before, %v", len(after), len(keys), err)
	}
}

// TestAKeyIsRotatedOnce: a second rotation would make a key that ends when the old one
// does, and nobody would know.
func TestAKeyIsRotatedOnce(t *testing.T) {
	f, k, _ := newFile(t)
	var group sync.WaitGroup
	made, refused := make(chan *Key, 5), make(chan error, 5)
	for range 5 {
		group.Go(func() {
			_, n, _, err := f.Rotate(k.ID, time.Hour, time.Now(), pepper)
			if err != nil {
				refused <- err
				return
			}
			made <- n
		})
	}
	group.Wait()
	keys, err := f.List()
	if err != nil || len(keys) != 2 || len(made) != 1 || len(refused) != 4 {
		t.Fatalf("%d keys, %d made, %v", len(keys), len(made), err)
	}
	n := <-made
	if err := <-refused; keys[1].ID != n.ID || !strings.Contains(err.Error(), n.ID) {
		t.Errorf("%v, and %s was made", err, n.ID)
	}
	if _, next, _, err := f.Rotate(n.ID, time.Hour, time.Now(), pepper); assert.NoError(t, err) {
		assert.True(t, next.ExpiresAt.IsZero(), "next.ExpiresAt.IsZero() is false: %+v", next)
		assert.Empty(t, next.ReplacedBy, "%+v", next)
	}
}

// TestKeyIsNotCreatedIfShowFails: the old one would run out with nothing in its place.
func TestKeyIsNotCreatedIfShowFails(t *testing.T) {
	f, k, _ := newFile(t)
	full := errors.New("the disk is full")
	f.Show = func(string) error { return full }
	_, _, _, err := f.Rotate(k.ID, 0, time.Now(), pepper)
	assert.ErrorIs(t, err, full)
	_, _, err = f.Create(Key{PrincipalID: "p", ClientID: "c"}, pepper)
	assert.ErrorIs(t, err, full)
	if keys, err := f.List(); assert.NoError(t, err) && assert.Len(t, keys, 1) {
		assert.True(t, keys[0].Active(time.Now()), "keys[0].Active(time.Now()) is false: %v", keys)
	}
	shown := ""
	f.Show = func(text string) error { shown = text; return nil }
	if _, _, text, err := f.Rotate(k.ID, time.Hour, time.Now(), pepper); assert.NoError(t, err) {
		assert.Equal(t, text, shown)
	}
}

// TestUpdateFollowsSymlink: whoever knows it by its own name must hear of a
// revocation.
func TestUpdateFollowsSymlink(t *testing.T) {
	f, k, text := newFile(t)
	v := verifier(t, f)
	link := filepath.Join(t.TempDir(), "link.json")
	require.NoError(t, os.Symlink(f.path, link))
	_, err := OpenFile(link).Revoke(k.ID)
	require.NoError(t, err)
	if _, err := v.Verify(t.Context(), text); !errors.Is(err, ErrInvalid) {
		t.Errorf("the key still counts: %v", err)
	}
	if fi, err := os.Lstat(link); err != nil || fi.Mode()&os.ModeSymlink == 0 {
		t.Errorf("the link is gone: %v", err)
	}
}
