package valkeystore

import (
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

func TestStarIntelACLServesBothServices(t *testing.T) {
	t.Parallel()
	list, err := os.ReadFile("../../deploy/valkey/users-starintel.acl")
	require.NoError(t, err)
	n := shippedServer(t, func(string) string {
		return strings.NewReplacer("#@PASSWORD_SHA256@", ">"+password, "#@STARINTEL_PASSWORD_SHA256@", ">theirs").Replace(string(list))
	})
	open := func() *Store {
		return openStore(t, n.url(), asShipped, func(o *Options) { o.Namespace, o.StarIntelPrefix = "fencerider", leasetest.StarIntelPrefix })
	}
	s := open()
	initStore(t, s, 1)
	a, err := s.Acquire(t.Context(), acquireRequest(testIdentity("x"), "one"))
	require.NoError(t, err)
	n.stop(t)
	n.start(t)
	n.do(t, "AUTH", "theirs")
	s = open()
	_, err = s.Inspect(t.Context(), leaseclient.InspectRequest{LeaseID: a.Lease.LeaseID, Deadline: soon()})
	assert.NoError(t, err, "after a restart")
	for _, step := range []struct {
		change string
		want   leaseclient.Login
	}{
		{"default", leaseclient.LoginPassword}, {"default off", leaseclient.LoginOff}, {"default on nopass", leaseclient.LoginOpen},
		{"default resetpass", leaseclient.LoginOff}, {"fencerider -acl|getuser", leaseclient.LoginUnknown},
	} {
		n.do(t, strings.Fields("ACL SETUSER "+step.change)...)
		if x, err := s.Examine(t.Context()); assert.NoError(t, err, step.change) {
			assert.Equal(t, step.want, x.DefaultLogin, "%s: %+v", step.change, x)
			assert.Equal(t, leaseclient.ReplayWhole, x.Replay, "%s: %+v", step.change, x)
		}
	}
}
