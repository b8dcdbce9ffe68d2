package release

import (
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// unfinishedOf returns the folder with what a release had stored when its sidecar was killed
// between accepting an idempotent message and delivering it to RabbitMQ. The commit log holds such
// a message in a different form than the ordinary message in [dataOf].
func unfinishedOf(release string) stored {
	return stored(filepath.Join(harness.ReleasesDir, release, "unfinished"))
}

// recordUnfinishedMessage runs a release to write the folder [unfinishedOf].
func recordUnfinishedMessage(t *testing.T, release string) {
	t.Helper()
	build, d := harness.Released(t, release).Build, unfinishedOf(release)
	require.NoError(t, errors.Join(os.RemoveAll(string(d)), os.MkdirAll(string(d), 0o755)))
	store := harness.NewStore(t)
	w := storedWorld(t, build, store)
	harness.MustRun(t, w.Command(nil, "init", "--shards", "2"))

	broker, url := harness.Link(t, w.AMQP)
	s := w.StartWithLease(build, "held", "FENCERIDER_AMQP_URL="+url, "FENCERIDER_LEASE_TTL=1h")
	k := s.Worker()
	k.MustPublish("delivered")
	leasetest.Eventually(t, "the first message has left the commit log", func() bool { return !w.HasUnsettledCommits() })

	broker.DropRequests("unfinished")
	require.NoError(t, k.Channel.PublishWithContext(t.Context(), "", w.Queue, false, false, harness.IdempotentMessage("unfinished")))
	<-broker.DroppedRequests()
	s.Signal(syscall.SIGKILL)
	<-s.Exited

	saveStateFile(s, t, d)
	saveServers(w, t, store, d)
}

// finishRecordedMessage checks that the present version resumes the recorded lease, and delivers
// the release's unfinished message once, before a new message under the same fencing token.
func finishRecordedMessage(t *testing.T, release string) {
	w, d := restore(t, unfinishedOf(release))
	s := w.Prepare(w.Build, nil, []string{"run"}, "FENCERIDER_LEASE_TARGET_ID=held", "FENCERIDER_LEASE_TTL=1h")
	installStateFile(s, t, d)
	s.Launch()
	s.WaitReady()

	s.Worker().MustPublish("new")

	assert.Equal(t, "unfinished/1 new/1", harness.Bodies(w.DrainQueue()))
}
