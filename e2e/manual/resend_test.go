package manual

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
	"github.com/starintel/fencerider/rabbit/upstream"
	"github.com/starintel/fencerider/rabbit/wire"
)

func TestResendKeepsEveryByteOfAJob(t *testing.T) {
	t.Parallel()
	d := harness.NewDeadLetters(t, harness.NewWorld(t), nil)
	job := amqp091.Publishing{
		Body: []byte(strings.Repeat("\x00\xce\xff", 100_000)), DeliveryMode: 2, ContentType: "a", ContentEncoding: "b", CorrelationId: "c", ReplyTo: "d",
		MessageId: "e", Type: "f", AppId: "g", UserId: d.AMQP.User.Username(), Timestamp: time.Unix(1e9, 0), Priority: 3,
		Headers: amqp091.Table{
			"i8": int8(-1), "u8": byte(200), "i16": int16(-2), "i32": int32(-3), "i64": int64(-4), "f32": float32(0.5), "f64": 0.25, "on": true,
			"text": "ü", "bytes": []byte{0, 1}, "none": nil, "time": time.Unix(2e9, 0), "decimal": amqp091.Decimal{Scale: 2, Value: 314},
			"list": []any{int16(1), "a"}, "table": amqp091.Table{"in": int32(1)},
		},
	}
	require.NoError(t, d.Channel.Publish("", d.Queue, false, false, job))
	sent := take(d)
	require.NoError(t, sent.Reject(false))
	// Celery sends the priority 0, which amqp091 can neither send nor tell from none.
	priorityZero := []byte{0x08, 0, 0}
	d.WaitForDepth(d.Dead, 1)
	_, err := rawClient(d).Write(wire.Header{Properties: priorityZero}.Append(wire.Publish{RoutingKey: d.Dead}.Append(nil, 1), 1))
	require.NoError(t, err)
	d.WaitForDepth(d.Dead, 2)

	assert.Contains(t, harness.MustRun(t, d.Command("resend")), "jobs resent: 2")

	again := take(d)
	again.DeliveryTag, again.MessageCount = sent.DeliveryTag, sent.MessageCount
	assert.Equal(t, sent, again)
	raw := rawClient(d)
	_, err = raw.Write(wire.AppendGet(nil, 1, d.Queue))
	require.NoError(t, err)
	var content wire.Frame
	for err == nil && (content == nil || content.Type() != wire.FrameHeader) {
		content, err = raw.Next()
	}
	require.NoError(t, err)
	header, _ := wire.ParseContent(content)
	assert.NotZero(t, header.Properties[0]&priorityZero[0], "the job has lost its priority")
	assert.Contains(t, harness.MustRun(t, d.Command("count")), "dead letters: 0")
}

func take(d *harness.DeadLetters) (job amqp091.Delivery) {
	leasetest.Eventually(d.T, "the queue has a job", func() (found bool) {
		var err error
		job, found, err = d.Channel.Get(d.Queue, false)
		require.NoError(d.T, err)
		return found
	})
	return job
}

func rawClient(d *harness.DeadLetters) *upstream.Client {
	broker, err := upstream.New(d.AMQP, nil, nil)
	require.NoError(d.T, err)
	socket, reader, err := broker.Dial(d.T.Context())
	require.NoError(d.T, err)
	d.T.Cleanup(func() { _ = socket.Close() })
	c := &upstream.Client{Conn: socket, Reader: reader, FrameMax: 1 << 17}
	require.NoError(d.T, c.Login(broker.URI))
	require.NoError(d.T, c.OpenChannel(1))
	return c
}

// drain returns the numbers of a queue's jobs.
func drain(d *harness.DeadLetters, queue string) (numbers []int) {
	for {
		job, found, err := d.Channel.Get(queue, true)
		require.NoError(d.T, err)
		if !found {
			return numbers
		}
		number, err := strconv.Atoi(job.MessageId)
		require.NoError(d.T, err)
		numbers = append(numbers, number)
	}
}

func TestResendLeavesOnlyTheJobsThatRabbitMQRefuses(t *testing.T) {
	t.Parallel()
	broker, w := harness.NewDedicatedBroker(t, "", ""), harness.NewWorld(t)
	w.UseBroker(broker)
	d := harness.NewDeadLetters(t, w, nil)
	broker.RunServicesScript("ctl", "add_user", "operator", "secret")
	var refused, accepted []int
	// More jobs are refused than one consumer holds.
	d.Fill(700, func(number int, job *amqp091.Publishing) {
		switch {
		case number%3 == 0:
			job.UserId, refused = "guest", append(refused, number)
		case number == 500:
			job.Body, refused = make([]byte, 5000), append(refused, number)
		default:
			accepted = append(accepted, number)
		}
	})
	broker.RunServicesScript("ctl", "eval", "application:set_env(rabbit, max_message_size, 4000), persistent_term:put(max_message_size, 4000).")
	asOperator := func(password string, code int) string {
		cmd := d.Command("resend", "--rabbitmq-user", "operator")
		cmd.Stdin = strings.NewReader(password)
		output, _ := cmd.CombinedOutput()
		require.Equal(t, code, cmd.ProcessState.ExitCode(), "%s", output)
		return string(output)
	}
	assert.Contains(t, asOperator("wrong", 1), "the password is wrong")
	assert.Contains(t, asOperator("secret", 1), "has no access to it")
	broker.RunServicesScript("ctl", "set_permissions", "operator", ".*", "", ".*")
	assert.Contains(t, asOperator("secret", 1), "write permission on the exchange amq.default")
	broker.RunServicesScript("ctl", "set_permissions", "operator", "^"+d.Queue, `^amq\.default$`, "^"+d.Queue)

	output := asOperator("secret", 1)

	assert.Contains(t, output, "234; their user-id property names another user, so resending them requires the RabbitMQ user tag impersonator")
	assert.Contains(t, output, "1; they are larger than")
	assert.Contains(t, output, fmt.Sprint("jobs resent: ", len(accepted)))
	assert.ElementsMatch(t, accepted, drain(d, d.Queue))
	d.WaitForDepth(d.Dead, len(refused))

	broker.RunServicesScript("ctl", "set_user_tags", "operator", "impersonator")
	assert.Contains(t, asOperator("secret", 1), "jobs resent: 234")
	d.WaitForDepth(d.Dead, 1)
	assert.Equal(t, []int{500}, drain(d, d.Dead))
}

func TestResendStopsAtAFullQueue(t *testing.T) {
	t.Parallel()
	d := harness.NewDeadLetters(t, harness.NewWorld(t), amqp091.Table{"x-max-length": 120, "x-overflow": "reject-publish"})
	d.Fill(300, nil)
	assert.Contains(t, harness.MustRun(t, d.Command("resend", "--dry-run")), "dead letters: 300")

	output, err := d.Command("resend").CombinedOutput()

	require.Error(t, err)
	assert.Contains(t, string(output), "is full or cannot store the job; 120 of 300 messages were resent")
	d.WaitForDepth(d.Dead, 180)
	moved := drain(d, d.Queue)
	assert.True(t, slices.IsSorted(moved), "the jobs have changed places: %v", moved)
	assert.Len(t, slices.Compact(slices.Sorted(slices.Values(append(moved, drain(d, d.Dead)...)))), 300)
}

func TestResendToAFullQueueRequeuesOnlyOneMessage(t *testing.T) {
	t.Parallel()
	d := harness.NewDeadLetters(t, harness.NewWorld(t), amqp091.Table{"x-max-length": 0, "x-overflow": "reject-publish"})
	d.Fill(150, nil)

	require.Error(t, d.Command("resend").Run())

	assert.Equal(t, 1, requeuedCount(d, 150))
}

func TestResendTriesAFullQueueWithOneJobAfterRefusedOnes(t *testing.T) {
	t.Parallel()
	broker, w := harness.NewDedicatedBroker(t, "", ""), harness.NewWorld(t)
	w.UseBroker(broker)
	d := harness.NewDeadLetters(t, w, amqp091.Table{"x-max-length": 0, "x-overflow": "reject-publish"})
	broker.RunServicesScript("ctl", "add_user", "operator", "secret")
	broker.RunServicesScript("ctl", "set_permissions", "operator", ".*", ".*", ".*")
	const foreign = 2
	d.Fill(150, func(number int, job *amqp091.Publishing) {
		if number < foreign {
			job.UserId = "guest"
		}
	})
	cmd := d.Command("resend", "--rabbitmq-user", "operator")
	cmd.Stdin = strings.NewReader("secret")

	output, _ := cmd.CombinedOutput()

	assert.Contains(t, string(output), "is full")
	assert.Equal(t, foreign+1, requeuedCount(d, 150))
}

// requeuedCount takes all dead letters, and counts those with a return, which counts towards a delivery limit.
func requeuedCount(d *harness.DeadLetters, all int) (returned int) {
	d.WaitForDepth(d.Dead, all)
	for range all {
		job, found, err := d.Channel.Get(d.Dead, true)
		require.NoError(d.T, err)
		require.True(d.T, found)
		if job.Redelivered {
			returned++
		}
	}
	return returned
}

// killer relays the frames of a command, and kills the command in place of one of them. The broker gets no later frame.
type killer struct {
	mu        sync.Mutex
	remaining int
	process   *os.Process
	relays    sync.WaitGroup
	// hangsUp makes the killer send SIGHUP to the command's process group instead, before that frame
	// and each later one. It then relays every frame.
	hangsUp bool
}

func (k *killer) passes() bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.remaining--; k.remaining < 0 && k.hangsUp {
		_ = syscall.Kill(-k.process.Pid, syscall.SIGHUP)
	} else if k.remaining == -1 {
		_ = k.process.Kill()
	}
	return k.remaining >= 0 || k.hangsUp
}

func (k *killer) relay(client net.Conn, broker string) {
	defer client.Close()
	server, err := net.Dial("tcp", broker)
	if err != nil {
		return
	}
	defer server.Close()
	k.relays.Go(func() { _, _ = io.Copy(client, server) })
	frames := bufio.NewReader(client)
	_, _ = io.CopyN(server, frames, int64(len(wire.ProtocolHeader)))
	for {
		f, err := wire.ReadFrame(frames, 1<<20)
		if err != nil || !k.passes() {
			return
		}
		_, _ = server.Write(f)
	}
}

// resendUpTo reports whether the command was killed before it has sent more than some frames.
func resendUpTo(d *harness.DeadLetters, cmd *exec.Cmd, frames int) (isKilled bool) {
	return (&killer{remaining: frames}).run(d, cmd)
}

func (k *killer) run(d *harness.DeadLetters, cmd *exec.Cmd) (isKilled bool) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(d.T, err)
	cmd.Env = append(cmd.Env, "FENCERIDER_AMQP_URL=amqp://"+listener.Addr().String())
	require.NoError(d.T, cmd.Start())
	k.process = cmd.Process
	k.relays.Go(func() {
		for client, err := listener.Accept(); err == nil; client, err = listener.Accept() {
			k.relays.Go(func() { k.relay(client, d.AMQP.Host) })
		}
	})
	err = cmd.Wait()
	require.NoError(d.T, listener.Close())
	k.relays.Wait()
	if k.remaining >= 0 {
		require.NoError(d.T, err)
	}
	return k.remaining < 0
}

func TestResendLosesNoJobWhereverItIsKilled(t *testing.T) {
	t.Parallel()
	d := harness.NewDeadLetters(t, harness.NewWorld(t), nil)
	const jobs = 4
	doubled := 0
	for frames, isKilled := 0, true; isKilled; frames++ {
		d.Fill(jobs, nil)

		isKilled = resendUpTo(d, d.Command("resend"), frames)

		var found []int
		leasetest.Eventually(t, fmt.Sprint("each job is in a queue after ", frames, " frames"), func() bool {
			dead, err := d.Channel.QueueDeclarePassive(d.Dead, true, false, false, false, nil)
			require.NoError(t, err)
			found = slices.Concat(found, drain(d, d.Dead), drain(d, d.Queue))
			return dead.Consumers == 0 && len(slices.Compact(slices.Sorted(slices.Values(found)))) == jobs
		})
		doubled += len(found) - jobs
	}
	assert.Positive(t, doubled, "no kill came between a publish and its acknowledgement")
}

func TestClosedTerminalDuplicatesNoJobAndLeavesNoUser(t *testing.T) {
	t.Parallel()
	d, services := harness.NewDeadLetters(t, harness.NewWorld(t), nil), leasetest.Service(t, "FENCERIDER_TEST_SERVICES_DIR")
	const jobs = 400
	d.Fill(jobs, nil)
	reader, closed, err := os.Pipe()
	require.NoError(t, err)
	defer closed.Close()
	require.NoError(t, reader.Close())
	cmd := d.RabbitmqctlCommand(services, "resend")
	cmd.Stdout, cmd.Stderr, cmd.SysProcAttr = closed, closed, &syscall.SysProcAttr{Setpgid: true}

	require.True(t, (&killer{remaining: 150, hangsUp: true}).run(d, cmd))

	assert.Equal(t, 1, cmd.ProcessState.ExitCode())
	var found []int
	leasetest.Eventually(t, "each job is in a queue", func() bool {
		found = slices.Concat(found, drain(d, d.Dead), drain(d, d.Queue))
		return len(slices.Compact(slices.Sorted(slices.Values(found)))) == jobs
	})
	assert.Len(t, found, jobs)
	assert.NotContains(t, harness.MustRun(t, exec.Command("deploy/services.sh", "ctl", services, "list_permissions")), d.Queue)
}

func TestResendNeedsNoMoreMemoryForManyJobs(t *testing.T) {
	t.Parallel()
	d := harness.NewDeadLetters(t, harness.NewWorld(t), nil)
	peakKiB := func(jobs int) int {
		d.Fill(jobs, func(_ int, job *amqp091.Publishing) { job.Body = make([]byte, 1000) })
		// A child of this process would report this process's peak as its own.
		cmd := d.Command("resend")
		measured := exec.Command(harness.Python, append([]string{"-c", `import resource, subprocess, sys
subprocess.run(sys.argv[1:], check=True); print(resource.getrusage(resource.RUSAGE_CHILDREN).ru_maxrss)`}, cmd.Args...)...)
		measured.Env, measured.Stdin = append(cmd.Env, "GOGC=100"), cmd.Stdin // the slack grows with that setting
		words := strings.Fields(harness.MustRun(t, measured))

		d.WaitForDepth(d.Queue, jobs)
		d.WaitForDepth(d.Dead, 0)
		_, err := d.Channel.QueuePurge(d.Queue, false)
		require.NoError(t, err)
		peak, err := strconv.Atoi(words[len(words)-1])
		require.NoError(t, err)
		return peak
	}

	few, many := peakKiB(1000), peakKiB(100_000)

	t.Logf("%d KiB for 1,000 jobs, and %d KiB for 100,000", few, many)
	assert.Less(t, many, few+8<<10, "the garbage collector's own slack is some MiB")
}
