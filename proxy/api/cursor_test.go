package api_test

import (
	"encoding/base64"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/proxy/api"
)

// listAllPages reads a listing to its end and returns what was on its pages.
func (c caller) listAllPages(t *testing.T, op string, body fields) (pages [][]api.Lease, cursors []string) {
	t.Helper()
	for cursor := ""; ; {
		a := c.want(t, op, body.and(fields{"cursor": cursor}), leaseclient.CodeListed)
		page := []api.Lease{}
		if a.Leases != nil {
			page = *a.Leases
		}
		if a.Entries != nil {
			for _, e := range *a.Entries {
				page = append(page, e.Lease)
			}
		}
		pages = append(pages, page)
		if cursor = a.NextCursor; cursor == "" {
			return pages, cursors
		}
		cursors = append(cursors, cursor)
	}
}

// keysOf are the targets of leases on pages.
func keysOf(pages [][]api.Lease) []string {
	var out []string
	for _, l := range slices.Concat(pages...) {
		out = append(out, l.Identity.TargetID)
	}
	return out
}

func TestListingIsCompleteAndStableOverPages(t *testing.T) {
	f := newFixture(t)
	c := f.holder(t, "a", fullGrant())
	var want []string
	for i := range 25 {
		name := "t" + itoa(uint64(i))
		c.acquire(t, name)
		want = append(want, name)
	}
	slices.Sort(want)
	body := fields{"tenant_id": "tenant-main", "program_id": "program-a", "limit": 4}
	pages, cursors := c.listAllPages(t, "list", body)
	if got := slices.Sorted(slices.Values(keysOf(pages))); !slices.Equal(got, want) {
		t.Errorf("listed %v", got)
	}
	for _, p := range pages {
		if len(p) > 4 {
			t.Errorf("a page of %d rows", len(p))
		}
	}
	if again, _ := c.listAllPages(t, "list", body); !slices.Equal(keysOf(again), keysOf(pages)) {
		t.Errorf("another order: %v, %v", keysOf(again), keysOf(pages))
	}
	if len(cursors) < 6 {
		t.Errorf("%d cursors", len(cursors))
	}
}

func TestHistoryIsCompleteAndNewestFirstOverPages(t *testing.T) {
	f := newFixture(t)
	c := f.holder(t, "a", fullGrant())
	var want []uint64
	for range 7 {
		l := c.acquire(t, "x")
		c.want(t, "release", holderBody(l), leaseclient.CodeReleased)
		want = append([]uint64{l.Token}, want...)
	}
	pages, _ := c.listAllPages(t, "history", identityBody(identity("x")).and(fields{"limit": 2}))
	var got []uint64
	for _, l := range slices.Concat(pages...) {
		got = append(got, l.Token)
	}
	if !slices.Equal(got, want) {
		t.Errorf("tokens %v, want %v", got, want)
	}
}

func TestCursorIsValidOnlyForItsPrincipalAndFilter(t *testing.T) {
	f := newFixture(t)
	c, other := f.holder(t, "a", fullGrant()), f.holder(t, "b", fullGrant())
	for i := range 5 {
		c.acquire(t, "t"+itoa(uint64(i)))
		c.want(t, "release", holderBody(c.acquire(t, "h")), leaseclient.CodeReleased)
	}
	list := fields{"tenant_id": "tenant-main", "program_id": "program-a", "limit": 2}
	history := identityBody(identity("h")).and(fields{"limit": 2})
	l := c.want(t, "list", list, leaseclient.CodeListed).NextCursor
	h := c.want(t, "history", history, leaseclient.CodeListed).NextCursor
	if l == "" || h == "" {
		t.Fatal("there is no next page")
	}
	refused := func(name string, c caller, op string, body fields, cursor string) {
		t.Helper()
		a := c.callInvalid(t, op, encode(t, body.and(fields{"cursor": cursor})))
		assert.Equal(t, leaseclient.CodeInvalid, a.Code, "%s: %s", name, a.raw)
		assert.True(t, strings.HasPrefix(a.Msg, "cursor: "), "%q has the wrong beginning: %s %s", a.Msg, name, a.raw)
	}
	refused("another principal", other, "list", list, l)
	refused("another principal's history", other, "history", history, h)
	refused("the local principal", f.local(), "list", list, l)
	refused("another program", c, "list", list.and(fields{"program_id": "program-b"}), l)
	refused("another filter", c, "list", list.and(fields{"by": "owner"}), l)
	refused("another target", c, "list", list.and(fields{"by": "target", "target_namespace": "ns", "target_id": "t1"}), l)
	refused("of a history", c, "list", list, h)
	refused("of a listing", c, "history", history, l)
	refused("another identity", c, "history", history.and(fields{"target_id": "t1"}), h)
	for i := range l {
		b := []byte(l)
		if b[i]++; b[i] == l[0] || !strings.ContainsRune("ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_", rune(b[i])) {
			b[i] = 'A' + (l[i]+1)%26
		}
		if string(b) != l {
			refused("byte "+itoa(uint64(i)), c, "list", list, string(b))
		}
	}
	for _, garbage := range []string{"x", l + "A", l[:len(l)-1], l + "=", "0." + strings.Repeat("A", 43), " " + l} {
		refused("garbage", c, "list", list, garbage)
	}
	c.want(t, "list", list.and(fields{"cursor": l}), leaseclient.CodeListed)
	c.want(t, "list", list.and(fields{"cursor": l, "limit": 500}), leaseclient.CodeListed)
}

func TestCursorRevealsNoLock(t *testing.T) {
	f := newFixture(t)
	c := f.holder(t, "a", fullGrant())
	for i := range 6 {
		c.acquire(t, "t"+itoa(uint64(i)))
	}
	_, cursors := c.listAllPages(t, "list", fields{"tenant_id": "tenant-main", "program_id": "program-a", "limit": 1})
	for _, cursor := range cursors {
		b, err := base64.RawURLEncoding.DecodeString(cursor)
		require.NoError(t, err)
		for i := range 6 {
			digest := strings.TrimPrefix(identity("t"+itoa(uint64(i))).LockKey(), leaseclient.LockKeyPrefix)
			if strings.Contains(string(b), digest) || strings.Contains(cursor, digest) {
				t.Errorf("the cursor %q holds a lock key", b)
			}
		}
	}
}

func TestListingCannotCrossItsScope(t *testing.T) {
	f := newFixture(t)
	c := f.holder(t, "owner", fullGrant())
	for _, key := range []string{"mine1", "mine2", "other1", "other2"} {
		c.acquire(t, key)
	}
	c.want(t, "acquire", acquireBody(identity("mine3")).and(fields{"program_id": "program-b"}), leaseclient.CodeAcquired)
	denied := grantForScopes("tenant-main:program-a:*:*")
	denied.Deny = grantForScopes("*:*:*:ns/other*").Allow
	for name, scoped := range map[string]caller{
		"allowed": f.holder(t, "narrow", grantForScopes("tenant-main:program-a:actor:ns/mine*")), "denied": f.holder(t, "denied", denied),
	} {
		for _, body := range []fields{{"by": "program"}, {"by": "owner", "owner_principal_id": "prn_owner"}, {"by": "program", "limit": 1}} {
			pages, _ := scoped.listAllPages(t, "list", body.and(fields{"tenant_id": "tenant-main", "program_id": "program-a"}))
			assert.Equal(t, []string{"mine1", "mine2"}, slices.Sorted(slices.Values(keysOf(pages))), "%s %v", name, body)
		}
		out := fields{"by": "target", "tenant_id": "tenant-main", "program_id": "program-a", "target_namespace": "ns", "target_id": "other1"}
		pages, _ := scoped.listAllPages(t, "list", out)
		assert.Empty(t, keysOf(pages), name)
		scoped.want(t, "list", fields{"tenant_id": "tenant-main", "program_id": "program-b"}, leaseclient.CodeAccessDenied)
		scoped.want(t, "list", fields{"tenant_id": "other", "program_id": "program-a"}, leaseclient.CodeAccessDenied)
	}
	for _, extra := range []fields{{"owner_principal_id": "prn_owner"}, {"target_id": "mine1"}, {"by": "owner", "target_namespace": "ns"}} {
		body := fields{"tenant_id": "tenant-main", "program_id": "program-a"}.and(extra)
		c.want(t, "list", body, leaseclient.CodeInvalid)
	}
	if pages, _ := c.listAllPages(t, "list", fields{"by": "owner", "tenant_id": "tenant-main", "program_id": "program-a"}); len(keysOf(pages)) != 4 {
		t.Errorf("the caller's own: %v", keysOf(pages))
	}
}

func TestPagesRevealNoOutOfScopeLeases(t *testing.T) {
	f := newFixture(t)
	owner, narrow := f.holder(t, "owner", fullGrant()), f.holder(t, "narrow", grantForScopes("tenant-main:program-a:actor:ns/mine*"))
	listings := func() (sizes [][]int) {
		for _, body := range []fields{{"limit": 1}, {"limit": 2}, {"limit": 3}, {"by": "target", "target_namespace": "ns", "target_id": "other1", "limit": 1}} {
			pages, _ := narrow.listAllPages(t, "list", body.and(fields{"tenant_id": "tenant-main", "program_id": "program-a"}))
			var lengths []int
			for _, page := range pages {
				lengths = append(lengths, len(page))
			}
			sizes = append(sizes, lengths)
		}
		return sizes
	}
	for i := range 3 {
		owner.acquire(t, "mine"+itoa(uint64(i)))
	}
	alone := listings()

	for i := range 20 {
		owner.acquire(t, "other"+itoa(uint64(i)))
	}

	assert.Equal(t, alone, listings())
}
