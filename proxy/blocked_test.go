package proxy

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/leaseclient"
)

// blockedGate is a fence with one lock that has waited 40 s for CouchDB.
type blockedGate struct{ gate }

func (*blockedGate) Blocked() []fence.Blocked {
	return []fence.Blocked{{LockKey: "key", Identity: leaseclient.Identity{TargetID: "target"}, For: fence.BlockedByCouchDB, Time: 40 * time.Second}}
}

func TestBlockedLockIsInTheStatusAndTheMetric(t *testing.T) {
	r := start(t, func(o *setup) { o.Gate = &blockedGate{} })
	shown, err := json.Marshal(r.currentStatus(t.Context()))
	want := fmt.Sprintf(`"blocked_locks":[{"target_id":"target","lock_key":"key","waiting_ms":40000,"waits_for":"couchdb","cause":%q}]`, fence.BlockedByCouchDB.Text())
	if err != nil || !strings.Contains(string(shown), want) {
		t.Errorf("the status is %s, error %v", shown, err)
	}
	const name = "fencerider_lock_blocked_seconds"
	series := "# HELP " + name + " How long new writes to a key have been blocked, by lock key and cause. " +
		"Only this sidecar's ten longest waits are reported.\n" +
		"# TYPE " + name + " gauge\n" + name + `{lock_key="key",waits_for="couchdb"} 40` + "\n"
	assert.NoError(t, testutil.GatherAndCompare(r.opts.Metrics.Registry, strings.NewReader(series), name))
}
