package clients

import (
	"bufio"
	"errors"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// amqpRun runs a RabbitMQ client through a sidecar, and takes the lease away while the client runs.
type amqpRun struct {
	w   *harness.World
	s   *harness.Sidecar
	url string
	// jobs is a queue with one message for the client to consume.
	jobs string
	out  map[string]string
}

// newAMQPRun creates the queues and starts a sidecar with a lease.
func newAMQPRun(t *testing.T) *amqpRun {
	t.Helper()
	w := harness.NewWorld(t)
	r := &amqpRun{w: w, jobs: w.Queue + "-jobs", out: map[string]string{}}
	_, err := w.Channel.QueueDeclare(r.jobs, true, false, false, false, nil)
	require.NoError(t, err)
	t.Cleanup(func() { _, _ = w.Channel.QueueDelete(r.jobs, false, false, false) })
	require.NoError(t, w.Channel.PublishWithContext(t.Context(), "", r.jobs, false, false, amqp091.Publishing{Body: []byte("job")}))
	// The lease must not expire while a client starts slowly, and a message may be late on a busy machine.
	// The limit of fenced messages is low, so that a client can show how it reports a refusal by size.
	r.s = w.StartWithLease("guarded", "target", "FENCERIDER_LEASE_TTL=60s", "FENCERIDER_ARRIVAL_BOUND=20s",
		"FENCERIDER_EFFECT_MAX_BYTES=1048576")
	u := *w.AMQP
	u.Host = r.s.AMQP
	if u.Path == "" || u.Path == "/" {
		// Clients read the path "/" of a URL differently: as the virtual host "/" or as an empty one.
		u.Path, u.RawPath = "//", "/%2F"
	}
	r.url = u.String()
	return r
}

// takeLease revokes the lease as soon as the queue holds the given number of messages.
func (r *amqpRun) takeLease(held int) {
	r.w.T.Helper()
	leasetest.Eventually(r.w.T, "what was published is in the queue", func() bool {
		q, err := r.w.Channel.QueueDeclarePassive(r.w.Queue, true, false, false, false, nil)
		require.NoError(r.w.T, err)
		return q.Messages == held
	})
	r.w.InvalidateLease(harness.Identity(r.w.T, "target"), leaseclient.StateRevoked)
}

// client runs a command that publishes the given number of messages, prints `ready`, and then reads a
// line. The client gets that line when the lease is revoked. All its other lines are key=value.
func (r *amqpRun) client(held int, cmd *exec.Cmd) {
	r.w.T.Helper()
	var errs strings.Builder
	cmd.Stderr = &errs
	in, err := cmd.StdinPipe()
	require.NoError(r.w.T, err)
	out, err := cmd.StdoutPipe()
	require.NoError(r.w.T, err)
	require.NoError(r.w.T, cmd.Start())
	kill := func() { _ = cmd.Process.Kill() }
	r.w.T.Cleanup(kill)
	// A client that waits for ever is killed, so that the test fails with the client's output.
	defer time.AfterFunc(time.Minute, kill).Stop()
	for sc := bufio.NewScanner(out); sc.Scan(); {
		if sc.Text() == "ready" {
			r.takeLease(held)
			if _, err := io.WriteString(in, "taken\n"); err != nil {
				r.w.T.Fatalf("%v\n%s", err, errs.String())
			}
			continue
		}
		k, v, _ := strings.Cut(sc.Text(), "=")
		r.out[k] = v
	}
	if err := cmd.Wait(); err != nil {
		r.w.T.Fatalf("%s: %v\n%v\n%s", strings.Join(cmd.Args, " "), err, r.out, errs.String())
	}
}

// expect compares the key=value lines of the client with the wanted ones.
func (r *amqpRun) expect(want map[string]string) {
	r.w.T.Helper()
	for k, v := range want {
		if r.out[k] != v {
			r.w.T.Errorf("%s: %q, want %q; all: %v", k, r.out[k], v, r.out)
		}
	}
}

// delivered stops the sidecar and checks the queues: one has the given messages, each with its own
// stamp, and the queue of jobs is empty, since the client has acknowledged its job.
func (r *amqpRun) delivered(bodies ...string) {
	r.w.T.Helper()
	r.s.Stop()
	var got, commits []string
	for _, d := range r.w.DrainQueue() {
		got = append(got, string(d.Body))
		if harness.Token(d) != 1 || harness.CommitID(d) == "" || slices.Contains(commits, harness.CommitID(d)) {
			r.w.T.Errorf("stamp of %s: %v", d.Body, d.Headers)
		}
		commits = append(commits, harness.CommitID(d))
	}
	slices.Sort(got)
	if !slices.Equal(got, bodies) {
		r.w.T.Errorf("in the queue: %q, want %q", got, bodies)
	}
	if _, ok, err := r.w.Channel.Get(r.jobs, true); ok || err != nil {
		r.w.T.Errorf("the job is still there: %v, %v", ok, err)
	}
}

func TestAMQPClientPika(t *testing.T) {
	t.Parallel()
	leasetest.RequireTool(t, harness.Python, "-c", "import pika")
	r := newAMQPRun(t)
	r.client(2, exec.Command(harness.Python, harness.AMQPFile(t, "pika_client.py"), r.url, r.w.Queue))
	r.expect(map[string]string{
		"confirmed": "yes", "job": "job", "alive": "yes",
		"refused": "NackError 403 lease_lost", "dropped": "ChannelClosedByBroker 403 lease_lost",
	})
	r.delivered("confirmed", "sent")
}

func TestAMQPClientAioPika(t *testing.T) {
	t.Parallel()
	leasetest.RequireTool(t, harness.Python, "-c", "import aio_pika")
	r := newAMQPRun(t)
	r.client(1, exec.Command(harness.Python, harness.AMQPFile(t, "aio_pika_client.py"), r.url, r.w.Queue))
	r.expect(map[string]string{"large": "DeliveryError", "confirmed": "Ack", "job": "job", "refused": "DeliveryError"})
	r.delivered("confirmed")
}

func TestAMQPClientAmqplib(t *testing.T) {
	t.Parallel()
	modules := npmModules(t)
	r := newAMQPRun(t)
	cmd := exec.Command("node", harness.AMQPFile(t, "amqplib.js"), r.url, r.w.Queue)
	cmd.Env = append(os.Environ(), "NODE_PATH="+filepath.Join(modules, "node_modules"))
	r.client(2, cmd)
	r.expect(map[string]string{
		"confirmed": "yes", "job": "job", "alive": "yes",
		"refused": "message nacked 403 lease_lost", "dropped": "403 lease_lost",
	})
	r.delivered("confirmed", "sent")
}

// TestAMQPClientTools covers the tools of librabbitmq, which publish without confirms, each on a new
// connection with one channel.
func TestAMQPClientTools(t *testing.T) {
	t.Parallel()
	leasetest.RequireTool(t, "amqp-publish", "--help")
	r := newAMQPRun(t)
	harness.MustRun(t, exec.Command("amqp-publish", "-u", r.url, "-r", r.w.Queue, "-p", "-H", "kind: greeting", "-b", "one"))
	lines := exec.Command("amqp-publish", "-u", r.url, "-r", r.w.Queue, "-l")
	lines.Stdin = strings.NewReader("three\ntwo\n")
	harness.MustRun(t, lines)
	if job := harness.MustRun(t, exec.Command("amqp-consume", "-u", r.url, "-q", r.jobs, "-c", "1", "cat")); job != "job" {
		t.Errorf("consumed %q", job)
	}
	r.takeLease(3)
	out, err := exec.Command("amqp-publish", "-u", r.url, "-r", r.w.Queue, "-b", "dropped").CombinedOutput()
	_, failed := errors.AsType[*exec.ExitError](err)
	assert.True(t, failed, "amqp-publish does not fail: %v: %s", err, out)
	assert.Contains(t, string(out), "server channel error 403, message: ACCESS_REFUSED - lease_lost: ", "%v", err)
	r.delivered("one", "three\n", "two\n")
}

func TestAMQPClientKombu(t *testing.T) {
	t.Parallel()
	leasetest.RequireTool(t, harness.Python, "-c", "import kombu, celery")
	r := newAMQPRun(t)
	r.client(2, exec.Command(harness.Python, harness.AMQPFile(t, "kombu_client.py"), r.url, r.w.Queue))
	r.expect(map[string]string{
		"confirmed": "yes", "job": "job", "alive": "yes",
		"refused": "AccessRefused 403 lease_lost", "dropped": "AccessRefused 403 lease_lost",
	})
	r.delivered("confirmed", "sent")
}

// TestAMQPClientCelery sends a task and its result through the sidecar. The worker acknowledges the
// task.
func TestAMQPClientCelery(t *testing.T) {
	t.Parallel()
	leasetest.RequireTool(t, harness.Python, "-c", "import kombu, celery")
	r := newAMQPRun(t)
	// Celery creates an exchange with the name of its queue.
	t.Cleanup(func() { _ = r.w.Channel.ExchangeDelete(r.w.Queue, false, false) })
	r.client(0, exec.Command(harness.Python, harness.AMQPFile(t, "celery_client.py"), r.url, r.w.Queue))
	r.expect(map[string]string{
		"confirmed": "hello sure, token 1", "sent": "hello loose, token 1",
		"refused": "AccessRefused 403 lease_lost", "dropped": "AccessRefused 403 lease_lost",
	})
	r.s.Stop()
	if left := r.w.DrainQueue(); len(left) != 0 {
		t.Errorf("in the queue: %v", left)
	}
}

func TestAMQPClientBunny(t *testing.T) {
	t.Parallel()
	leasetest.RequireTool(t, "ruby", "-e", "require 'bunny'")
	r := newAMQPRun(t)
	r.client(2, exec.Command("ruby", harness.AMQPFile(t, "bunny.rb"), r.url, r.w.Queue))
	r.expect(map[string]string{
		"confirmed": "yes", "job": "job", "alive": "yes",
		"refused": "nacked 403 lease_lost", "dropped": "AccessRefused 403 lease_lost",
	})
	r.delivered("confirmed", "sent")
}

// php prepares a PHP client. These clients take the parts of the URL as arguments.
func (r *amqpRun) php(script string) *exec.Cmd {
	u := r.w.AMQP
	pw, _ := u.User.Password()
	host, port, _ := strings.Cut(r.s.AMQP, ":")
	return exec.Command("php", harness.AMQPFile(r.w.T, script), host, port, u.User.Username(), pw, "/", r.w.Queue)
}

func TestAMQPClientPHPAmqplib(t *testing.T) {
	t.Parallel()
	leasetest.RequireTool(t, "php", "-r", "require 'PhpAmqpLib/autoload.php';")
	r := newAMQPRun(t)
	r.client(2, r.php("amqplib.php"))
	r.expect(map[string]string{
		"confirmed": "yes", "job": "job", "alive": "yes",
		"refused": "nacked 403 lease_lost", "dropped": "403 lease_lost",
	})
	r.delivered("confirmed", "sent")
}

func TestAMQPClientPHPExtension(t *testing.T) {
	t.Parallel()
	leasetest.RequireTool(t, "php", "-r", "new AMQPConnection();")
	r := newAMQPRun(t)
	r.client(2, r.php("amqp.php"))
	r.expect(map[string]string{
		"confirmed": "yes", "job": "job", "alive": "yes",
		"refused": "nacked 403 lease_lost", "bare": "nacked", "dropped": "AMQPQueueException 403 lease_lost",
	})
	r.delivered("confirmed", "sent")
}

func TestAMQPClientGo(t *testing.T) {
	t.Parallel()
	r := newAMQPRun(t)
	k := r.s.Worker()
	open := func() *amqp091.Channel {
		ch, err := k.Conn.Channel()
		require.NoError(t, err)
		return ch
	}
	plain, other := open(), open()
	returned := k.Channel.NotifyReturn(make(chan amqp091.Return, 1))
	closed := plain.NotifyClose(make(chan *amqp091.Error, 1))
	loose := func(body string) {
		require.NoError(t, plain.PublishWithContext(t.Context(), "", r.w.Queue, false, false, amqp091.Publishing{Body: []byte(body)}))
	}

	k.MustPublish("confirmed")
	loose("sent")
	jobs, err := other.Consume(r.jobs, "worker", false, false, false, false, nil)
	require.NoError(t, err)
	d := harness.Receive(t, "the job", jobs)
	if err := d.Ack(false); string(d.Body) != "job" || err != nil {
		t.Errorf("consumed %q, %v", d.Body, err)
	}
	r.takeLease(2)

	if !k.PublishFails("refused") {
		t.Error("a message was confirmed without a lease")
	}
	if back := harness.Receive(t, "the message that comes back", returned); back.ReplyCode != 403 || !strings.HasPrefix(back.ReplyText, "ACCESS_REFUSED - lease_lost: ") {
		t.Errorf("returned with %d %s", back.ReplyCode, back.ReplyText)
	}
	loose("dropped")
	if e := harness.Receive(t, "the end of the channel", closed); e == nil || e.Code != 403 || !strings.HasPrefix(e.Reason, "ACCESS_REFUSED - lease_lost: ") {
		t.Errorf("closed with %v", e)
	}
	for _, ch := range []*amqp091.Channel{k.Channel, other} {
		_, err := ch.QueueDeclarePassive(r.w.Queue, true, false, false, false, nil)
		assert.NoError(t, err, "another channel")
	}
	assert.NoError(t, k.Conn.Close())
	r.delivered("confirmed", "sent")
}
