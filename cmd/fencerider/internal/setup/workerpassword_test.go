package setup

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/starintel/fencerider/config"
)

func TestWorkerPasswordIsAddedOnlyToTheSidecarsURLs(t *testing.T) {
	r := &runner{}
	r.WorkerEnv = func(_, _ []string, _ *config.Config) []string {
		return []string{"COUCHDB_URL=http://127.0.0.1:5984/", "AMQP_URL=amqp://worker:a$b@127.0.0.1:5672/shop"}
	}
	const own = "amqp://worker:a%24b@"

	for given, want := range map[string]string{
		"": `AMQP_URL="` + own + "127.0.0.1:5672\"\n",
		"AMQP_URL=amqp://old:x@127.0.0.1:5672/shop?heartbeat=5\n":        "AMQP_URL=" + own + "127.0.0.1:5672/shop?heartbeat=5\n",
		"AMQP_URL='amqp://localhost'\nB=pyamqp://localhost:5672//":       "AMQP_URL='" + own + "localhost'\nB=py" + own + "localhost:5672//",
		"AMQP_URL=amqp://localhost:56720\nB=amqp://u:p@localhost.test\n": "AMQP_URL=amqp://localhost:56720\nB=amqp://u:p@localhost.test\n",
		"AMQP_URL=\nCOUCHDB_URL=http://u:p@127.0.0.1:5984\n":             "AMQP_URL=\nCOUCHDB_URL=http://u:p@127.0.0.1:5984\n",
	} {
		assert.Equal(t, want, r.withPassword(given, nil))
		assert.Equal(t, want, r.withPassword(want, nil), "a second run")
	}
}

func TestWorkerPasswordIsGeneratedWithTheFirstLogin(t *testing.T) {
	for name, c := range map[string]struct {
		old     string
		environ []string
		want    bool
	}{
		"new directory":         {want: true},
		"no login so far":       {"FENCERIDER_JOB_TIMEOUT=1h", nil, true},
		"CouchDB is open":       {"FENCERIDER_COUCH_LOGIN=Sidecar", []string{"FENCERIDER_COUCH_LOGIN=Sidecar"}, false},
		"worker logs in itself": {"", []string{"FENCERIDER_AMQP_LOGIN=worker"}, false},
		"own password":          {"", []string{"FENCERIDER_WORKER_PASSWORD=own"}, false},
	} {
		r := &runner{draft: envDraft{old: c.old, environ: c.environ}}
		r.Dir, r.rabbitmq.host = t.TempDir(), "rabbit:5672"

		r.draftSettings()

		assert.Equal(t, c.want, r.draft.has("WORKER_PASSWORD"), name)
	}
}
