package valkeystore

import (
	"os"
	"strings"
	"testing"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

func TestStarIntelUserListServesBoth(t *testing.T) {
	t.Parallel()
	list, err := os.ReadFile("../../deploy/valkey/users-starintel.acl")
	if err != nil {
		t.Fatal(err)
	}
	n := shippedServer(t, func(string) string {
		return strings.NewReplacer("#@PASSWORD_SHA256@", ">"+password, "#@STARINTEL_PASSWORD_SHA256@", ">theirs").Replace(string(list))
	})
	open := func() *Store {
		return openStore(t, n.url(), asShipped, func(o *Options) { o.Namespace, o.StarIntelPrefix = "fencerider", leasetest.StarIntelPrefix })
	}
	s := open()
	initStore(t, s, 1)
	a, err := s.Acquire(t.Context(), acquireRequest(testIdentity("x"), "one"))
	if err != nil {
		t.Fatal(err)
	}
	n.stop(t)
	n.start(t)
	n.do(t, "AUTH", "theirs")
	s = open()
	if _, err := s.Inspect(t.Context(), leaseclient.InspectRequest{LeaseID: a.Lease.LeaseID, Deadline: soon()}); err != nil {
		t.Errorf("after a restart: %v", err)
	}
	for _, step := range []struct {
		change string
		want   leaseclient.Login
	}{
		{"default", leaseclient.LoginPassword}, {"default off", leaseclient.LoginOff}, {"default on nopass", leaseclient.LoginOpen},
		{"default resetpass", leaseclient.LoginOff}, {"fencerider -acl|getuser", leaseclient.LoginUnknown},
	} {
		n.do(t, strings.Fields("ACL SETUSER "+step.change)...)
		if x, err := s.Examine(t.Context()); err != nil || x.DefaultLogin != step.want || x.Replay != leaseclient.ReplayWhole {
			t.Errorf("%s: %+v, %v", step.change, x, err)
		}
	}
}
