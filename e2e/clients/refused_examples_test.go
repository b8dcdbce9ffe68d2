package clients

import (
	"fmt"
	"os/exec"
	"strings"
	"testing"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// policyWithKeys takes a queue, and the keys of jobs and documents. No message of a job can pass.
const policyWithKeys = `version: 2
rabbit:
  acks: [{queue: %s, key: %s}]
  rules: [{exchange: amq.topic, identity: {target_id: other}}]
couch:
  rules: [{database: "*", key: %s}]
`

func TestExamplesRejectPermanentlyRefusedJob(t *testing.T) {
	withEachExample(t, func(t *testing.T, x example) {
		mistakes := map[string][2]string{"jobs": {"absent", x.key}, "documents": {x.key, "absent"}}
		if x.publishes {
			mistakes["messages"] = [2]string{x.key, x.key}
		}
		dead := configureDeadLetterQueue(x.World)
		for rule, keys := range mistakes {
			s := x.sidecar(fmt.Sprintf(policyWithKeys, x.Queue, keys[0], keys[1]))
			beginWorker(x.World, s, x.worker)

			x.send("a")

			leasetest.Eventually(t, "a wrong rule for "+rule+" makes a dead letter", func() bool {
				_, found, err := x.Channel.Get(dead, true)
				return err == nil && found
			})
			s.Stop()
		}
	})
}

// Without a lease of the job, the sidecar cannot repeat it.
func TestExamplesRequeueAJobWhoseKeyIsBusy(t *testing.T) {
	const policy = `version: 2
defaults: {tenant_id: %s, program_id: %s, target_namespace: %s, actor_name: %s}
rabbit: {unmatched: pass, rules: [{exchange: amq.topic, %[5]s}, {exchange: "", routing_key: "#.counted", %[5]s}]}
couch: {rules: [{database: "*", %s}]}
`
	const needsBusyKey = "identity: {target_id: busy}, acquire: on_write"
	withEachExample(t, func(t *testing.T, x example) {
		documents, id := needsBusyKey, harness.Identity(t, "busy")
		if x.publishes {
			documents = "fence: off"
		}
		holder := x.StartWithLease("guarded", "busy", "FENCERIDER_TTL_DEFAULT=30s")
		s := x.sidecar(fmt.Sprintf(policy, id.TenantID, id.ProgramID, id.TargetNamespace, id.ActorName, needsBusyKey, documents),
			"FENCERIDER_WRITE_TIMEOUT=2s")
		beginWorker(x.World, s, x.worker)

		x.send("a")
		leasetest.Eventually(t, "a write is refused", func() bool { return strings.Contains(s.Logs(), "lease_conflict") })
		holder.Stop()

		leasetest.Eventually(t, "the job writes under the free key", func() bool { return x.LastToken(id) > 1 })
	})
}

func TestExamplesSurviveCouchDBOutage(t *testing.T) {
	withEachExample(t, func(t *testing.T, x example) {
		couch, url := harness.Link(t, x.Couch)
		s := x.sidecar(x.rightPolicy(), "FENCERIDER_COUCHDB_URL="+url, "FENCERIDER_REGISTRY_URL="+x.Couch.String())
		beginWorker(x.World, s, x.worker)

		couch.SetDown(true)
		x.send("a")
		leasetest.Eventually(t, "a read fails", func() bool { return strings.Contains(s.Logs(), "refused a request") })
		couch.SetDown(false)

		leasetest.Eventually(t, "the job counts", func() bool { return x.count("a") == 1 })
	})
}

// configureDeadLetterQueue runs the shipped script, and returns the queue of dead letters.
func configureDeadLetterQueue(w *harness.World) string {
	ctl := "RABBITMQCTL=deploy/services.sh ctl " + leasetest.Service(w.T, "FENCERIDER_TEST_SERVICES_DIR")
	harness.MustRun(w.T, exec.Command("env", ctl, harness.Binary(w.T, "plain"), "dead-letters", "keep", w.Queue))
	w.T.Cleanup(func() { _, _ = w.Channel.QueueDelete(w.Queue+".dead", false, false, false) })
	return w.Queue + ".dead"
}
