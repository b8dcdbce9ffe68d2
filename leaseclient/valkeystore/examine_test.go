package valkeystore

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
)

func TestExamine(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	x, err := f.Examine(t.Context())
	if assert.NoError(t, err) {
		assert.True(t, strings.HasPrefix(x.Server, "Valkey "), "%q has the wrong beginning: %+v", x.Server, x)
		assert.LessOrEqual(t, x.Offset.Abs(), time.Minute, "%+v", x)
	}
	if x.Rights != leaseclient.RightsFew {
		t.Errorf("the user of its own has the rights %q", x.Rights)
	}
	admin, err := Open(Options{URL: serverURL(t, "FENCERIDER_TEST_VALKEY_ADMIN_URL"), Namespace: "fencerider-never-made", Bound: time.Second})
	require.NoError(t, err)
	defer admin.Close()
	if x, err := admin.Examine(t.Context()); assert.NoError(t, err) {
		assert.Equal(t, leaseclient.RightsAll, x.Rights, "%+v", x)
	}
	err = admin.Ready(t.Context())
	if assert.ErrorIs(t, err, leaseclient.ErrNotMade) && assert.NotErrorIs(t, err, leaseclient.ErrUser) {
		if assert.NotErrorIs(t, err, leaseclient.ErrVolatile) {
			assert.ErrorContains(t, err, "fencerider init")
			assert.Equal(t, leaseclient.CodeUnavailable, leaseclient.CodeOf(err))
		}
	}
	wrong, err := Open(Options{URL: serverURL(t, "FENCERIDER_TEST_VALKEY_URL"), Username: "nobody", Password: "wrong", Namespace: "fencerider-never-made", Bound: time.Second})
	require.NoError(t, err)
	defer wrong.Close()
	if _, err := wrong.Examine(t.Context()); assert.ErrorIs(t, err, leaseclient.ErrUser) {
		assert.NotContains(t, err.Error(), "wrong-")
	}
}

func TestForgedReplyNeverReportsFullRights(t *testing.T) {
	t.Parallel()
	raw := serverURL(t, "FENCERIDER_TEST_VALKEY_ADMIN_URL")
	link := newForger(t, addrOf(t, raw))
	admin, err := Open(Options{URL: strings.Replace(raw, addrOf(t, raw), link.addr, 1)})
	require.NoError(t, err)
	defer admin.Close()
	for _, command := range []string{"TIME", "INFO", "ACL"} {
		for _, answer := range []string{":1\r\n", "*0\r\n", "_\r\n", "-ERR x\r\n", "-NOPERM x\r\n", string(array("commands", "-@all +ping"))} {
			link.set(func(to replyKind, v []string) []byte {
				// Who it is comes first, in one text; a list is for what that user may do.
				if to.command != command || command == "ACL" && answer[0] == '*' && len(v) == 1 {
					return nil
				}
				return []byte(answer)
			})
			x, err := admin.Examine(t.Context())
			if command != "ACL" {
				wantCode(t, err, leaseclient.CodeUnavailable)
			} else if err != nil || x.Rights == leaseclient.RightsAll {
				t.Errorf("%s answered %q: rights %q, %v", command, answer, x.Rights, err)
			}
		}
	}
}

func TestRightsAreFewOnlyIfTheUserCannotEmptyTheStore(t *testing.T) {
	t.Parallel()
	n := startServer(t)
	for rules, want := range map[string]leaseclient.Rights{
		"+@all":           leaseclient.RightsAll,
		"+@all -flushall": leaseclient.RightsFew,
		"+@all -keys":     leaseclient.RightsUnknown,
		"+@all -acl":      leaseclient.RightsUnknown,
	} {
		n.do(t, append([]string{"ACL", "SETUSER", "sidecar", "reset", "on", ">" + password, "~*", "&*"}, strings.Fields(rules)...)...)
		s := openStore(t, n.url(), func(o *Options) { o.Username, o.Password = "sidecar", password })

		x, err := s.Examine(t.Context())

		require.NoError(t, err)
		assert.Equal(t, want, x.Rights, rules)
	}
}

// Only the keys of StarIntel are strings, so the default user needs SET only if locks are shared.
func TestReplayIsExaminedForTheCommandsThatTheStoreWrites(t *testing.T) {
	t.Parallel()
	n := startServer(t, "--user", "admin", "on", ">"+password, "~*", "&*", "+@all", "--user", "default", "off", "~*", "&*", "+@all", "-set")
	for prefix, want := range map[string]leaseclient.Replay{"": leaseclient.ReplayWhole, "starintel": leaseclient.ReplayPartial} {
		s := openStore(t, n.url(), func(o *Options) { o.Username, o.Password, o.StarIntelPrefix = "admin", password, prefix })
		initStore(t, s, 1)
		x, err := s.Examine(t.Context())
		require.NoError(t, err)
		assert.Equal(t, want, x.Replay, "with the prefix %q", prefix)
	}
}

func TestOnlyARefusalOfTheUserIsBlamedOnTheUser(t *testing.T) {
	t.Parallel()
	forger, through := throughForger(t)
	f := newFixture(t, through)
	l := f.acquire(t, testIdentity("a"), "one").Lease
	for class, blamed := range map[string]bool{"NOAUTH": true, "WRONGPASS": true, "NOPERM": true, "OOM": false, "BUSY": false} {
		forger.set(func(replyKind, []string) []byte { return []byte("-" + class + " refused\r\n") })
		_, err := f.Renew(t.Context(), renewRequest(l))
		wantCode(t, err, leaseclient.CodeUnavailable)
		assert.Equal(t, blamed, errors.Is(err, leaseclient.ErrUser), class)
	}
}

func TestSettingThatARestartWouldLoseIsFound(t *testing.T) {
	t.Parallel()
	n := startServer(t) // without a configuration file
	s := openStore(t, n.url())
	for _, changed := range []bool{false, true} {
		x, err := s.Examine(t.Context())
		require.NoError(t, err)
		assert.Equal(t, leaseclient.ConfigFile{Missing: true, Unsaved: changed}, x.ConfigFile)
		memory, err := s.Memory(t.Context())
		require.NoError(t, err)
		assert.Equal(t, !changed, memory.Unbounded)
		assert.Positive(t, memory.Used)
		n.do(t, "CONFIG", "SET", "maxmemory", "1gb")
	}
}

func TestConfigFileIsReadFromInfo(t *testing.T) {
	t.Parallel()
	const (
		file    = "config_file:/etc/valkey.conf\r\n"
		set     = "cmdstat_config|set:calls=1,failed_calls=0\r\n"
		refused = "cmdstat_config|rewrite:calls=2,failed_calls=2\r\n"
	)
	for info, want := range map[string]leaseclient.ConfigFile{
		file + "executable:\r\n" + set: {Unverified: true},
		"executable:\r\n":              {Unverified: true},
		file:                           {},
		"config_file:\r\n" + set:       {Missing: true, Unsaved: true},
		file + refused:                 {RewriteFailed: true},
		file + set + refused:           {RewriteFailed: true, Unsaved: true},

		file + set + "cmdstat_config|rewrite:calls=2,failed_calls=1\r\n": {},
	} {
		assert.Equal(t, want, configFileOf(info), info)
	}
}

func TestServerThatRefusesInfoHasNoMemoryFigureAndMayStillWait(t *testing.T) {
	t.Parallel()
	n := startServer(t)
	s := openStore(t, n.url())
	client, err := s.connect(t.Context())
	require.NoError(t, err)
	n.do(t, "ACL", "SETUSER", "default", "-info")
	_, err = s.Memory(t.Context())
	wantCode(t, err, leaseclient.CodeUnavailable)
	assert.NoError(t, checkReplicationSupport(t.Context(), "check", client), "the failure is left to the next call")
}
