package valkeystore

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

func TestReadyFailsWhereWritesCannotPass(t *testing.T) {
	t.Parallel()
	n := startServer(t, replication...)
	s := openStore(t, n.url(), func(o *Options) { o.MinReplicas = 1 })
	initStore(t, s, 1)
	want := func(what string, cause error) {
		t.Helper()
		leasetest.Eventually(t, what, func() bool { return errors.Is(s.Ready(t.Context()), cause) })
	}
	replica := startReplica(t, n)
	for setting, cause := range map[string]error{"maxmemory": leaseclient.ErrNoRoom, "min-replicas-to-write": leaseclient.ErrReplicas} {
		n.do(t, "CONFIG", "SET", setting, "2")
		want("readiness fails by "+setting, cause)
		n.do(t, "CONFIG", "SET", setting, "0")
		want("the store is ready", nil)
	}
	replica.kill()
	want("readiness fails without the replica", leaseclient.ErrReplicas)
}

func TestServerWithoutWaitAOFIsRefused(t *testing.T) {
	t.Parallel()
	s := openStore(t, startServer(t, "--rename-command", "WAITAOF", "OTHER").url())
	if _, err := s.Init(t.Context(), InitOptions{}); !errors.Is(err, leaseclient.ErrNoWaitAOF) {
		t.Errorf("init without the command: %v", err)
	}
	n := shippedServer(t, nil)
	s = openStore(t, n.url(), asShipped)
	initStore(t, s, 1)
	n.do(t, "ACL", "SETUSER", "fencerider", "-waitaof")
	if err := s.Ready(t.Context()); !errors.Is(err, leaseclient.ErrNoWaitAOF) {
		t.Errorf("readiness without the right: %v", err)
	}
}

func TestUserWithoutAdminCommandsRaisesNoAlert(t *testing.T) {
	t.Parallel()
	n := shippedServer(t, func(acl string) string { return strings.Replace(acl, " +asking", " +@all -@admin", 1) })
	s := openStore(t, n.url(), asShipped, func(o *Options) { o.OnAlert = func(a Alert) { t.Errorf("alert: %+v", a) } })
	initStore(t, s, 1)
	assert.NoError(t, s.Ready(t.Context()))
	if x, err := s.Examine(t.Context()); err != nil || x.Replay != leaseclient.ReplayUnknown {
		t.Errorf("found %q, %v", x.Replay, err)
	}
}

func TestAlertForACLThatLosesDataRepeatsHourly(t *testing.T) {
	t.Parallel()
	n := shippedServer(t, func(acl string) string { return strings.Replace(acl, "+@all", "+@all -hset", 1) })
	var clock leasetest.Clock
	warnings := 0
	s := openStore(t, n.url(), asShipped, func(o *Options) {
		o.Clock = &clock
		o.OnAlert = func(a Alert) {
			if a.Kind == AlertReplay {
				warnings++
			}
		}
	})
	initStore(t, s, 1)
	for _, want := range []int{1, 1, 2, 2} {
		require.NoError(t, s.Ready(t.Context()))
		assert.Equal(t, want, warnings)
		clock.Suspend(40 * time.Minute)
	}
}
