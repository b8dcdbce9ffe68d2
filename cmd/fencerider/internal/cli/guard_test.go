package cli

import (
	"net/http"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

func TestGuardCommand(t *testing.T) {
	u := leasetest.ServiceURL(t, "FENCERIDER_TEST_COUCHDB_URL")
	db := "g" + strings.TrimPrefix(leaseclient.NewID(""), "_")
	do := func(method, path, body string) int {
		t.Helper()
		r, err := http.NewRequest(method, "http://"+u.Host+"/"+db+path, strings.NewReader(body))
		require.NoError(t, err)
		r.Header.Set("Content-Type", "application/json")
		if u.User != nil {
			pw, _ := u.User.Password()
			r.SetBasicAuth(u.User.Username(), pw)
		}
		res, err := http.DefaultClient.Do(r)
		require.NoError(t, err)
		_ = res.Body.Close()
		return res.StatusCode
	}
	if code := do("PUT", "", ""); code != 201 {
		t.Fatalf("make the database: %d", code)
	}
	t.Cleanup(func() { do("DELETE", "", "") })
	env := []string{"FENCERIDER_COUCHDB_URL=" + u.String()}
	for _, step := range []struct {
		args []string
		code int
		want string
	}{
		{[]string{"guard", "status", db}, exitFailure, db + ": absent"},
		{[]string{"guard", "install", db}, exitOK, "was installed"},
		{[]string{"guard", "install", db}, exitOK, "is already up to date"},
		{[]string{"guard", "status", "--json", db}, exitOK, `"state":"current"`},
		{[]string{"guard", "install", "--adopt", "--late", "--skew", "3s", db}, exitOK, "was installed"},
		{[]string{"guard", "status", "--json", db}, exitOK, `"adopt":true,"shared":false,"late":true,"skew_ms":3000`},
		{[]string{"guard", "install", "--shared", "--member", "stamp", db}, exitOK, "was installed"},
		{[]string{"guard", "status", "--json", db}, exitOK, `"member":"stamp","adopt":false,"shared":true,"late":false`},
		{[]string{"guard", "install", "--skew", "48h", db}, exitUsage, "skew"},
		{[]string{"guard", "install", "--adopt=false", db, "no-such-database"}, exitNotFound, "the database does not exist"},
		{[]string{"guard", "remove", db, "no-such-database"}, exitNotFound, "nothing was changed"},
		{[]string{"guard", "status", "--json", db}, exitOK, `"member":"stamp","adopt":false,"shared":true,"late":false`},
		{[]string{"guard", "install", db}, exitOK, "was installed"},
		{[]string{"guard", "install"}, exitUsage, "at least one database"},
	} {
		code, out, errs := exec(t, env, step.args...)
		if code != step.code || !strings.Contains(out+errs, step.want) {
			t.Errorf("%v: code %d, %s%s", step.args, code, out, errs)
		}
		if pw, set := u.User.Password(); set && strings.Contains(out+errs, pw) {
			t.Errorf("%v shows the password", step.args)
		}
	}
	leasetest.AwaitValidation(t, db, func() bool { return do("POST", "", `{}`) == 403 })
	if code, out, errs := exec(t, env, "guard", "remove", db); code != exitOK || !strings.Contains(out, "was removed") {
		t.Errorf("remove: %d %s%s", code, out, errs)
	}
	leasetest.AwaitValidation(t, db, func() bool { return do("POST", "", `{}`) == 201 })
	code, _, errs := exec(t, nil, "guard", "status", db)
	assert.Equal(t, exitUsage, code, errs)
	assert.Contains(t, errs, "FENCERIDER_COUCHDB_URL is not set")
}

func TestGuardIsNotInstalledInTheSidecarsOwnDatabases(t *testing.T) {
	u := leasetest.ServiceURL(t, "FENCERIDER_TEST_COUCHDB_URL")
	db := "g" + strings.TrimPrefix(leaseclient.NewID(""), "_")
	for _, setting := range []string{"FENCERIDER_REGISTRY_DATABASE=", "FENCERIDER_AUDIT_DATABASE="} {
		code, _, errs := exec(t, []string{"FENCERIDER_COUCHDB_URL=" + u.String(), setting + db}, "guard", "install", db+"-results", db)
		assert.Equal(t, exitUsage, code, errs)
		assert.Contains(t, errs, "database "+db+" is the sidecar's registry or audit database", setting)
	}
}
