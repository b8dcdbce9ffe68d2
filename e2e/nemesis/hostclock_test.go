package nemesis

import (
	"bytes"
	"debug/elf"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"os"
	"runtime"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// hostClock changes the clock of one running process. A Go program reads the time with a function
// that the kernel maps into every process (the vDSO), so a preloaded library has no effect.
// hostClock patches that function with a jump to code that asks the kernel and adds an offset,
// which the test can set. The boot clock has its own system call and stays right.
type hostClock struct {
	mem *os.File
	// real and monotonic are the addresses of the two offsets, in seconds.
	real, monotonic int64
}

// ledTo is the code that replaces clock_gettime(clock, time) on amd64. It adds whole seconds to the
// clocks 0 (the time of day) and 1 (the monotonic one).
var ledTo = []byte{
	0xb8, 0xe4, 0, 0, 0, //       mov eax, SYS_clock_gettime
	0x0f, 0x05, //                syscall
	0x85, 0xc0, //                test eax, eax
	0x75, 0x1a, //                jnz out
	0x83, 0xff, 0x01, //          cmp edi, 1
	0x77, 0x15, //                ja out
	0x74, 0x09, //                je monotonic
	0x48, 0x8b, 0x0d, 39, 0, 0, 0, // mov rcx, [real]
	0xeb, 0x07, //                jmp add
	0x48, 0x8b, 0x0d, 38, 0, 0, 0, // monotonic: mov rcx, [monotonic]
	0x48, 0x01, 0x0e, //          add: add [time], rcx
	0xc3, //                      out: ret
}

// vdso returns the address range of the vDSO in a process.
func vdso(pid int) (from, to int64, err error) {
	maps, err := os.ReadFile(fmt.Sprintf("/proc/%d/maps", pid))
	if err != nil {
		return 0, 0, err
	}
	for line := range strings.Lines(string(maps)) {
		if !strings.Contains(line, "[vdso]") {
			continue
		}
		a, b, _ := strings.Cut(strings.Fields(line)[0], "-")
		if from, err = strconv.ParseInt(a, 16, 64); err == nil {
			to, err = strconv.ParseInt(b, 16, 64)
		}
		return from, to, err
	}
	return 0, 0, errors.New("the process has no vDSO")
}

// clockOf patches the clock of a process, which must be stopped.
func clockOf(pid int) (*hostClock, error) {
	if runtime.GOARCH != "amd64" {
		return nil, errors.New("the function that it is led to is there for amd64 only")
	}
	from, to, err := vdso(pid)
	if err != nil {
		return nil, err
	}
	mem, err := os.OpenFile(fmt.Sprintf("/proc/%d/mem", pid), os.O_RDWR, 0)
	if err != nil {
		return nil, err
	}
	image := make([]byte, to-from)
	if _, err := mem.ReadAt(image, from); err != nil {
		_ = mem.Close()
		return nil, err
	}
	// The last bytes of the mapping are unused.
	at := len(image) - 128
	h := &hostClock{mem: mem, real: from + int64(at) + 64, monotonic: from + int64(at) + 72}
	if bytes.HasPrefix(image[at:], ledTo) {
		return h, nil
	}
	if err := h.lead(image, from, at); err != nil {
		_ = mem.Close()
		return nil, err
	}
	return h, nil
}

// lead writes the new code and the jump to it.
func (h *hostClock) lead(image []byte, from int64, at int) error {
	if len(bytes.Trim(image[at:], "\x00")) > 0 {
		return errors.New("the vDSO has no room")
	}
	file, err := elf.NewFile(bytes.NewReader(image))
	if err != nil {
		return err
	}
	symbols, err := file.DynamicSymbols()
	if err != nil {
		return err
	}
	for _, s := range symbols {
		if s.Name != "__vdso_clock_gettime" {
			continue
		}
		if _, err := h.mem.WriteAt(ledTo, from+int64(at)); err != nil {
			return err
		}
		jump := binary.LittleEndian.AppendUint32([]byte{0xe9}, uint32(at-int(s.Value)-5))
		_, err = h.mem.WriteAt(jump, from+int64(s.Value))
		return err
	}
	return errors.New("the vDSO has no clock_gettime")
}

// add adds whole seconds to the offset of a clock.
func (h *hostClock) add(at int64, seconds int64) error {
	var word [8]byte
	if _, err := h.mem.ReadAt(word[:], at); err != nil {
		return err
	}
	binary.LittleEndian.PutUint64(word[:], binary.LittleEndian.Uint64(word[:])+uint64(seconds))
	_, err := h.mem.WriteAt(word[:], at)
	return err
}

// readClock returns the sidecar's time of day, from the header Date of an answer.
func readClock(s *harness.Sidecar) (time.Time, error) {
	res, err := (&http.Client{Transport: &http.Transport{DisableKeepAlives: true}, Timeout: workerTime}).Get("http://" + s.Admin + "/livez")
	if err != nil {
		return time.Time{}, err
	}
	defer res.Body.Close()
	return http.ParseTime(res.Header.Get("Date"))
}

// stepClock stops the sidecar for a time, and changes one of its clocks meanwhile.
func stepClock(s *harness.Sidecar, still time.Duration, change func(h *hostClock, stood time.Duration) error) error {
	pid, start := s.Cmd.Process.Pid, time.Now()
	defer s.Signal(syscall.SIGCONT)
	if !halted(pid) {
		return errors.New("the sidecar does not stop")
	}
	h, err := clockOf(pid)
	if err != nil {
		return err
	}
	defer h.mem.Close()
	sleep(still)
	return change(h, time.Since(start))
}

// suspend stops the sidecar as a suspended machine would. Its monotonic clock, which all its timers
// use, does not count the whole seconds of that time.
func suspend(s *harness.Sidecar, d time.Duration) (missed time.Duration, err error) {
	err = stepClock(s, d, func(h *hostClock, stood time.Duration) error {
		missed = stood.Truncate(time.Second)
		return h.add(h.monotonic, -int64(missed/time.Second))
	})
	return missed, err
}

// setClockFault returns a fault that changes a sidecar's time of day for a while.
func setClockFault(by time.Duration) func(c *campaign, r *rand.Rand, p *sidecarSlot) string {
	return func(c *campaign, r *rand.Rand, p *sidecarSlot) string {
		s := p.current()
		set := func(by time.Duration) error {
			return stepClock(s, 0, func(h *hostClock, _ time.Duration) error { return h.add(h.real, int64(by/time.Second)) })
		}
		if err := set(by); err != nil {
			c.t.Logf("set the clock of a sidecar: %v", err)
			return ""
		}
		shown, err := readClock(s)
		d := between(r, time.Second, 2*nemesisTTL)
		sleep(d)
		if back := set(-by); err != nil || back != nil {
			return ""
		}
		return fmt.Sprintf("it showed %s for %v", shown.Format(time.TimeOnly), d.Round(time.Millisecond))
	}
}

// suspendFault is a fault that suspends a worker and its sidecar for longer than the lease lasts.
func suspendFault(c *campaign, r *rand.Rand, p *sidecarSlot) string {
	d := nemesisTTL + between(r, 100*time.Millisecond, time.Second)
	c.pauseSidecar(p, d)
	missed, err := suspend(p.current(), d)
	if err != nil {
		c.t.Logf("suspend a sidecar: %v", err)
		return ""
	}
	return fmt.Sprintf("its timers missed %v", missed)
}

// TestSidecarClockStep changes the sidecar's time of day, which must have no effect on
// its lease.
func TestSidecarClockStep(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	s := w.StartWithLease("guarded", "target")
	for i, by := range []time.Duration{time.Hour, -2 * time.Hour, time.Hour} {
		err := stepClock(s, 0, func(h *hostClock, _ time.Duration) error { return h.add(h.real, int64(by/time.Second)) })
		require.NoError(t, err)
		shown, err := readClock(s)
		if off := time.Until(shown).Abs(); err != nil || i < 2 && (off < 59*time.Minute || off > 61*time.Minute) {
			t.Fatalf("%v: the sidecar shows %v, %v", by, shown, err)
		}
		// These writes take longer than two renewals.
		for n := range 10 {
			s.MustPut(fmt.Sprint("doc-", i, "-", n), `{}`)
			sleep(harness.LeaseTTL / 15)
		}
	}
	if got := w.DocumentToken("doc-2-9"); got != 1 {
		t.Errorf("token %d: the lease was lost", got)
	}
}

// After a stall, the end of a publisher's connection would repeat the job.
func TestClockStepIsNotAStall(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	w.WithJobsAndMessages(false)
	relay := w.HeartbeatRelay()
	s := w.Start("guarded", relay.Setting, "FENCERIDER_TTL_DEFAULT=5m")
	s.WaitReady()
	w.QueueJobs("first", "second")
	consumer, publisher := w.ChannelWith(harness.KeptAliveInStall, s.AMQP), w.ChannelWith(harness.ClosedInStall, s.AMQP)
	require.NoError(t, consumer.Qos(1, 0, false))
	jobs, err := consumer.Consume(w.Queue+"-jobs", "", false, false, false, false, nil)
	require.NoError(t, err)
	job := harness.Receive(t, "the first job", jobs)

	require.NoError(t, stepClock(s, 0, func(h *hostClock, _ time.Duration) error { return h.add(h.real, 3600) }))
	relay.Cut()
	leasetest.Eventually(t, "the worker is told", publisher.IsClosed)
	require.NoError(t, job.Ack(false))

	harness.Receive(t, "a further job", jobs)
	assert.Zero(t, s.Metric(`fencerider_job_reruns_total{cause="sidecar_stalled"}`))
}

// TestSidecarThatWakesFromASuspension suspends a sidecar until its lease has ended and another
// sidecar has written. Its timers have not counted that time, and its next write must be refused
// all the same.
func TestSidecarThatWakesFromASuspension(t *testing.T) {
	t.Parallel()
	w := harness.NewWorld(t)
	a := w.StartWithLease("guarded", "target")
	events := a.Events()
	harness.WaitForEvent(t, events, "snapshot")
	a.MustPut("one", `{"by":"a"}`)
	sleeping := make(chan error, 1)
	go func() {
		missed, err := suspend(a, harness.LeaseTTL+2*time.Second)
		if err == nil && missed < harness.LeaseTTL {
			err = fmt.Errorf("only %v were missed", missed)
		}
		sleeping <- err
	}()
	b := w.StartWithLease("guarded", "target")
	b.MustPut("one-b", `{"by":"b"}`)
	require.NoError(t, <-sleeping)
	if r, err := a.Put("two", `{"by":"a"}`); assert.NoError(t, err) {
		assert.Equal(t, http.StatusForbidden, r.Code, "%+v", r)
	}
	e := harness.WaitForEvent(t, events, "lease_lost")
	assert.Equal(t, "expired", e["reason"], "%v", e)
	w.Direct(http.MethodGet, "/two", "", http.StatusNotFound)
	b.MustPut("three", `{"by":"b"}`)
	v := harness.OutOfOrderChanges(w.Changes())
	assert.Empty(t, v, strings.Join(v, "\n"))
}
