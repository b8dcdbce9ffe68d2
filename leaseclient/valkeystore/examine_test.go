package valkeystore

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/starintel/fencerider/leaseclient"
)

func TestExamine(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	x, err := f.Examine(t.Context())
	if err != nil || !strings.HasPrefix(x.Server, "Valkey ") || x.Offset.Abs() > time.Minute {
		t.Errorf("%+v %v", x, err)
	}
	if x.Rights != leaseclient.RightsFew {
		t.Errorf("the user of its own has the rights %q", x.Rights)
	}
	admin, err := Open(Options{URL: serverURL(t, "FENCERIDER_TEST_VALKEY_ADMIN_URL"), Namespace: "fencerider-never-made", Bound: time.Second})
	if err != nil {
		t.Fatal(err)
	}
	defer admin.Close()
	if x, err := admin.Examine(t.Context()); err != nil || x.Rights != leaseclient.RightsAll {
		t.Errorf("%+v %v", x, err)
	}
	err = admin.Ready(t.Context())
	if !errors.Is(err, leaseclient.ErrNotMade) || errors.Is(err, leaseclient.ErrUser) || errors.Is(err, leaseclient.ErrVolatile) || !strings.Contains(err.Error(), "fencerider init") || leaseclient.CodeOf(err) != leaseclient.CodeUnavailable {
		t.Errorf("%v", err)
	}
	wrong, err := Open(Options{URL: serverURL(t, "FENCERIDER_TEST_VALKEY_URL"), Username: "nobody", Password: "wrong", Namespace: "fencerider-never-made", Bound: time.Second})
	if err != nil {
		t.Fatal(err)
	}
	defer wrong.Close()
	if _, err := wrong.Examine(t.Context()); !errors.Is(err, leaseclient.ErrUser) || strings.Contains(err.Error(), "wrong-") {
		t.Errorf("%v", err)
	}
}

func TestForgedAnswerMakesNoUserMighty(t *testing.T) {
	t.Parallel()
	raw := serverURL(t, "FENCERIDER_TEST_VALKEY_ADMIN_URL")
	link := newForger(t, addrOf(t, raw))
	admin, err := Open(Options{URL: strings.Replace(raw, addrOf(t, raw), link.addr, 1)})
	if err != nil {
		t.Fatal(err)
	}
	defer admin.Close()
	for _, command := range []string{"TIME", "INFO", "ACL"} {
		for answer, rights := range map[string]leaseclient.Rights{
			":1\r\n": leaseclient.RightsUnknown, "*0\r\n": leaseclient.RightsUnknown, "_\r\n": leaseclient.RightsUnknown, "-ERR x\r\n": leaseclient.RightsUnknown,
			"-NOPERM x\r\n": leaseclient.RightsFew, string(array("commands", "-@all +ping")): leaseclient.RightsFew,
		} {
			link.set(func(to reply, v []string) []byte {
				// Who it is comes first, in one text; a list is for what that user may do.
				if to.command != command || command == "ACL" && answer[0] == '*' && len(v) == 1 {
					return nil
				}
				return []byte(answer)
			})
			x, err := admin.Examine(t.Context())
			if command != "ACL" {
				wantCode(t, err, leaseclient.CodeUnavailable)
			} else if err != nil || x.Rights != rights {
				t.Errorf("%s answered %q: rights %q, %v", command, answer, x.Rights, err)
			}
		}
	}
}
