package e2e

import (
	"bufio"
	"bytes"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
	"github.com/starintel/fencerider/proxy/control"
)

// longTimeouts are settings with which large writes pass on a busy machine, too.
var longTimeouts = []string{
	"FENCERIDER_ARRIVAL_BOUND=60s", "FENCERIDER_WRITE_TIMEOUT=5m", "FENCERIDER_TTL_DEFAULT=300s", "FENCERIDER_LOG_LEVEL=info",
}

// worldWithLongTimeouts is a world for the build without the race detector, which multiplies memory and time.
func worldWithLongTimeouts(t *testing.T) *harness.World {
	t.Helper()
	store, admin := leasetest.ServiceURL(t, "FENCERIDER_TEST_VALKEY_URL"), leasetest.ServiceURL(t, "FENCERIDER_TEST_VALKEY_ADMIN_URL")
	w := harness.NewWorldOn(t, store, admin)
	w.Build, w.Settings = "plain", append(longTimeouts, "FENCERIDER_NAMESPACE="+w.Namespace+"-patient")
	harness.MustRun(t, w.Command(nil, "init", "--shards", "1"))
	return w
}

// checkPeak checks that a sidecar has never had more memory than the chart allows.
func checkPeak(t *testing.T, s *harness.Sidecar) {
	t.Helper()
	number := func(path, pattern string) int {
		text, err := os.ReadFile(path)
		m := regexp.MustCompile(pattern).FindSubmatch(text)
		if m == nil {
			t.Fatalf("%s has no %s: %v", path, pattern, err)
		}
		n, _ := strconv.Atoi(string(m[1]))
		return n
	}
	limit := number("deploy/helm/fencerider/sidecar.yaml", `limits: \{memory: (\d+)Mi`)
	peak := number(fmt.Sprintf("/proc/%d/status", s.Cmd.Process.Pid), `VmHWM:\s+(\d+)`) >> 10
	if t.Logf("the sidecar has had %d MiB", peak); peak > limit {
		t.Errorf("the sidecar has had %d MiB, and the chart allows %d", peak, limit)
	}
}

// asInChart gives a sidecar the memory of the chart, whatever cgroup the test has.
const asInChart = "GOMEMLIMIT=512MiB"

// publishLarge publishes a message of a size, and reports whether it was confirmed.
func publishLarge(s *harness.Sidecar, ch *amqp091.Channel, size int) (bool, error) {
	confirm, err := ch.PublishWithDeferredConfirm("", s.World.Queue, false, false, amqp091.Publishing{Body: make([]byte, size)})
	return err == nil && confirm.Wait(), err
}

// dialChannel returns a channel on a connection of its own.
func dialChannel(t *testing.T, s *harness.Sidecar) *amqp091.Channel {
	t.Helper()
	// While its write waits for memory, this client does not renew its own read deadline of 1.5 heartbeats.
	conn, err := amqp091.DialConfig(harness.WithHost(s.World.AMQP, s.AMQP), amqp091.Config{Heartbeat: time.Minute})
	require.NoError(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	ch, err := conn.Channel()
	require.NoError(t, err)
	return ch
}

// confirmChannel is dialChannel in confirm mode.
func confirmChannel(t *testing.T, s *harness.Sidecar) *amqp091.Channel {
	t.Helper()
	ch := dialChannel(t, s)
	require.NoError(t, ch.Confirm(false))
	return ch
}

// TestLargestWritesOfTheServersPassWithinTheChartsMemory sends all writes at once. The messages alone would take 768 MiB.
func TestLargestWritesOfTheServersPassWithinTheChartsMemory(t *testing.T) {
	w := worldWithLongTimeouts(t)
	s := w.StartWithLease("plain", "target", asInChart)
	const messages, rows = 12, 10_000
	var writers sync.WaitGroup
	for range messages {
		ch := confirmChannel(t, s)
		writers.Go(func() {
			if confirmed, err := publishLarge(s, ch, 16*harness.MiB); !confirmed {
				t.Errorf("a message of 16 MiB is not confirmed: %v", err)
			}
		})
	}
	inline := fmt.Sprintf(`{"_id":"inline","_attachments":{"f":{"data":%q}}}`, base64.StdEncoding.EncodeToString(make([]byte, 20_000_000)))
	for path, body := range map[string]string{"": inline, "/_bulk_docs": `{"docs":[{}` + strings.Repeat(`,{}`, rows-1) + `]}`} {
		writers.Go(func() {
			got, err := sendWhole(s, http.MethodPost, path, "", []byte(body))
			if !strings.HasPrefix(got, "201") || strings.Contains(got, `"error"`) {
				t.Errorf("POST %q is answered %.200s (%v)", path, got, err)
			}
		})
	}
	writers.Wait()
	if stored, queued := w.Get("")["doc_count"], w.QueueDepth(w.Queue); stored != float64(rows+1) || queued != messages {
		t.Errorf("the servers have %v documents and %d messages, want %d and %d", stored, queued, rows+1, messages)
	}
	checkPeak(t, s)
	leasetest.Eventually(t, "the budget is whole again", func() bool { return strings.Contains(s.StatusJSON(t), `"write_bytes":0,`) })
}

// sendWhole sends a whole request before it reads, as Python's http.client does, and returns status and body of the answer.
func sendWhole(s *harness.Sidecar, method, path, header string, body []byte) (string, error) {
	conn, err := net.Dial("tcp", s.Couch)
	if err != nil {
		return "", err
	}
	defer conn.Close()
	head := fmt.Sprintf("%s /%s%s HTTP/1.1\r\nHost: x\r\nAuthorization: %s\r\nContent-Type: application/json\r\n%sContent-Length: %d\r\n\r\n",
		method, s.World.DB, path, s.World.BasicAuthHeader(), header, len(body))
	if _, err := conn.Write(append([]byte(head), body...)); err != nil {
		return "", err
	}
	res, err := http.ReadResponse(bufio.NewReader(conn), nil)
	if err != nil {
		return "", err
	}
	defer res.Body.Close()
	text, err := io.ReadAll(res.Body)
	return fmt.Sprintf("%d %s", res.StatusCode, text), err
}

func TestClientIsToldWhichLimitItExceeded(t *testing.T) {
	t.Parallel()
	w := worldWithLongTimeouts(t)
	s := w.StartWithLease("plain", "target", "FENCERIDER_COUCH_MAX_BODY_BYTES=1MiB", "FENCERIDER_AMQP_MAX_CONNECTIONS=1")
	for want, header := range map[string]string{
		`^413 .*too_large.*COUCH_MAX_BODY_BYTES`: "",
		`^431 .*too_large.*headers`:              "X-Long: " + strings.Repeat("x", 100_000) + "\r\n",
		`^431 .*too_large.*headers together`:     strings.Repeat("X-Many: "+strings.Repeat("x", 100)+"\r\n", 1000),
	} {
		got, err := sendWhole(s, http.MethodPut, "/doc", header, bytes.Repeat([]byte(" "), 30*harness.MiB))
		if !regexp.MustCompile(want).MatchString(got) {
			t.Errorf("the answer is %q (%v), want %s", got, err, want)
		}
	}
	ch := confirmChannel(t, s)
	second, err := net.Dial("tcp", s.AMQP)
	require.NoError(t, err)
	defer second.Close()
	_, _ = second.Write([]byte("AMQP\x00\x00\x09\x01"))
	if said, err := io.ReadAll(second); err != nil || !bytes.Contains(said, []byte("limit of 1 connections")) {
		t.Errorf("a connection too many hears %q (%v)", said, err)
	}
	closed := ch.NotifyClose(make(chan *amqp091.Error, 1))
	_, _ = publishLarge(s, ch, 17*harness.MiB)
	reason := harness.Receive(t, "the connection is closed", closed)
	if reason == nil || !strings.Contains(reason.Reason, "limit of 16777216 bytes") {
		t.Errorf("a message that is too large ends the connection with %v", reason)
	}
}

// TestWritesThatFindNoMemoryAreRefusedUntilThereIsSome fills half of a small budget with an open transaction.
func TestWritesThatFindNoMemoryAreRefusedUntilThereIsSome(t *testing.T) {
	t.Parallel()
	w := worldWithLongTimeouts(t)
	s := w.StartWithLease("plain", "target", "GOMEMLIMIT=64MiB", "FENCERIDER_WRITE_TIMEOUT=2s")
	holder := dialChannel(t, s)
	require.NoError(t, errors.Join(holder.Tx(), holder.Publish("", w.Queue, false, false, amqp091.Publishing{Body: make([]byte, 8*harness.MiB)})))
	leasetest.Eventually(t, "the transaction has its memory", func() bool { return !strings.Contains(s.StatusJSON(t), `"write_bytes":0,`) })
	const refusal = "rate_limited: other writes fill the sidecar's memory budget"
	ch := confirmChannel(t, s)
	returns := ch.NotifyReturn(make(chan amqp091.Return, 1))
	if confirmed, err := publishLarge(s, ch, 4*harness.MiB); confirmed || err != nil {
		t.Fatalf("a message without memory must be refused; it is confirmed: %v (%v)", confirmed, err)
	}
	if r := harness.Receive(t, "the message comes back", returns); !strings.Contains(r.ReplyText, refusal) || w.QueueDepth(w.Queue) != 0 {
		t.Errorf("the refusal is %q, and the queue must be empty", r.ReplyText)
	}
	ch = confirmChannel(t, s)
	document := fmt.Appendf(nil, `{"a":%q}`, strings.Repeat("x", 6*harness.MiB))
	leasetest.Eventually(t, "a document is refused", func() bool {
		got, _ := sendWhole(s, http.MethodPut, "/doc", "", document)
		return strings.HasPrefix(got, "429") && strings.Contains(got, refusal)
	})
	require.NoError(t, holder.TxRollback())
	leasetest.Eventually(t, "the message is confirmed", func() bool {
		confirmed, _ := publishLarge(s, ch, 4*harness.MiB)
		return confirmed
	})
}

func TestObserveModeRefusesNothingForItsSize(t *testing.T) {
	t.Parallel()
	w := worldWithLongTimeouts(t)
	s := w.Start("plain", "FENCERIDER_MODE=observe",
		"FENCERIDER_COUCH_MAX_BODY_BYTES=1024", "FENCERIDER_AMQP_MAX_MESSAGE_BYTES=1024", "FENCERIDER_EFFECT_MAX_BYTES=1024")
	s.WaitReady()
	got, err := sendWhole(s, http.MethodPut, "/doc", "", fmt.Appendf(nil, `{"a":%q}`, strings.Repeat("x", harness.MiB)))
	if !strings.HasPrefix(got, "201") {
		t.Errorf("a large document is answered %q (%v)", got, err)
	}
	if confirmed, err := publishLarge(s, confirmChannel(t, s), harness.MiB); !confirmed {
		t.Errorf("a large message is not confirmed: %v", err)
	}
}

// TestWaitingJobsStayWithinTheChartsMemory has a backlog for one target, of which the workers' prefetch asks for more than the
// chart allows. Each job must reach a worker as it was sent.
func TestWaitingJobsStayWithinTheChartsMemory(t *testing.T) {
	w := worldWithLongTimeouts(t)
	w.Policy = filepath.Join(t.TempDir(), "policy.yaml")
	harness.MustWrite(t, w.Policy, fmt.Sprintf(`version: 2
defaults: {tenant_id: t, program_id: p, actor_name: a, target_namespace: n}
rabbit: {acks: [{queue: %s, identity: {target_id: "{header.target}"}, acquire: on_delivery}]}`, w.Queue))
	s := w.Start("plain", asInChart)
	s.WaitReady()
	const connections, prefetch = 8, 36
	bodyOf := func(id string) []byte { return bytes.Repeat([]byte(id), harness.MiB/len(id)) }
	jobs := make(chan amqp091.Delivery, connections*prefetch)
	for range connections {
		ch := dialChannel(t, s)
		require.NoError(t, ch.Qos(prefetch, 0, false))
		deliveries, err := ch.Consume(w.Queue, "", false, false, false, false, nil)
		require.NoError(t, err)
		go func() {
			for d := range deliveries {
				jobs <- d
			}
		}()
	}
	for n := range cap(jobs) {
		id := fmt.Sprintf("job %d,", n)
		job := amqp091.Publishing{MessageId: id, Headers: amqp091.Table{"target": "one"}, Body: bodyOf(id)}
		require.NoError(t, w.Channel.Publish("", w.Queue, false, false, job))
	}
	leasetest.Eventually(t, "the sidecar has all jobs", func() bool {
		var status control.Status
		require.NoError(t, json.Unmarshal([]byte(s.StatusJSON(t)), &status))
		return len(status.Jobs) == cap(jobs)
	})
	for range cap(jobs) {
		job := harness.Receive(t, "a worker gets a job", jobs)
		if !bytes.Equal(job.Body, bodyOf(job.MessageId)) || job.Redelivered || job.Ack(false) != nil {
			t.Fatalf("%s has %d bytes that differ, has come twice, or cannot be acknowledged", job.MessageId, len(job.Body))
		}
	}
	checkPeak(t, s)
	leasetest.Eventually(t, "the budget is whole again", func() bool { return strings.Contains(s.StatusJSON(t), `"job_bytes":0,`) })
}
