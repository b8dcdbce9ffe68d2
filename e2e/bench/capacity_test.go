package bench

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// lastRelease is the release with which jobs and single writes are compared.
const lastRelease = "v0.19.0"

// storeRows are the kinds of jobs, as flags of jobcalls. After the warm-up each new target replaces an idle one.
var storeRows = []struct {
	name, flags string
	replica     bool
}{
	{name: "targets=known", flags: "-targets 64"},
	{name: "targets=new", flags: "-idle-locks 32"},
	{name: "with_job", flags: "-targets 64 -with-job"},
	{name: "replica", flags: "-targets 64 -replicas 1", replica: true},
}

// shippedStore prepares a lease store with the shipped settings and the shipped user, whose permissions the server
// checks for each command of a script. The password of that user is any text.
func shippedStore(b *testing.B) *harness.DedicatedStore {
	conf, err := filepath.Abs("deploy/valkey/valkey.conf")
	require.NoError(b, err)
	users, err := os.ReadFile("deploy/valkey/users.acl")
	require.NoError(b, err)
	_, user, _ := strings.Cut(strings.Replace(string(users), "#@PASSWORD_SHA256@", "nopass", 1), "\nuser ")
	return harness.PrepareStore(b, append([]string{"--include", conf, "--repl-diskless-sync-delay", "0", "--user"}, strings.Fields(user)...)...)
}

// addReplica gives a lease store a replica until the benchmark ends.
func addReplica(b *testing.B, primary *harness.DedicatedStore) {
	host, port, _ := net.SplitHostPort(primary.Addr)
	harness.NewStore(b, "--replicaof", host+" "+port)
	leasetest.EventuallyIn(b, time.Minute, "the replica is online", func() bool {
		info, _ := primary.DoString("INFO", "replication")
		return strings.Contains(info, "state=online")
	})
}

// buildJobCalls compiles the command jobcalls against the last release, and against the present source.
func buildJobCalls(b *testing.B) (earlier, present string) {
	file, err := filepath.Abs("e2e/bench/jobcalls/main.go")
	require.NoError(b, err)
	build := func(source string) string {
		program := filepath.Join(b.TempDir(), "jobcalls")
		cmd := exec.Command("go", "build", "-o", program, file)
		cmd.Dir = source
		harness.MustRun(b, cmd)
		return program
	}
	return build(harness.ReleasedSource(b, lastRelease)), build(".")
}

// startJobCalls starts a build of jobcalls, and returns a function that has it run n jobs.
func startJobCalls(b *testing.B, program string, store *harness.DedicatedStore, flags string) func(n int) {
	cmd := exec.Command(program, append(strings.Fields(flags),
		"-valkey", "valkey://fencerider:any@"+store.Addr, "-couch", leasetest.Service(b, "FENCERIDER_TEST_COUCHDB_URL"))...)
	cmd.Stderr = os.Stderr
	in, err := cmd.StdinPipe()
	require.NoError(b, err)
	out, err := cmd.StdoutPipe()
	require.NoError(b, err)
	require.NoError(b, cmd.Start())
	b.Cleanup(func() { _, _ = in.Close(), cmd.Wait() })
	lines := bufio.NewScanner(out)
	return func(n int) {
		_, err := io.WriteString(in, strconv.Itoa(n)+"\n")
		require.NoError(b, err)
		require.True(b, lines.Scan(), "jobcalls has failed")
	}
}

// BenchmarkJobCapacity saturates one Valkey with the calls of 64 jobs at once. "busy" is the share of the time that the
// server has used its core; it waits for its disk in the rest.
func BenchmarkJobCapacity(b *testing.B) {
	const jobs = 768
	earlier, present := buildJobCalls(b)
	for _, row := range storeRows {
		b.Run(row.name, func(b *testing.B) {
			store := shippedStore(b)
			store.Start()
			if row.replica {
				addReplica(b, store)
			}
			peers := []*peer{{name: lastRelease}, {name: "present"}}
			for i, program := range []string{earlier, present} {
				// The list of idle locks is longer than the jobs at the worker, as in production. Otherwise its oldest lock is in use.
				run := startJobCalls(b, program, store, row.flags+" -parallel 64 -idle-locks 256")
				run(jobs / 2)
				peers[i].work, peers[i].pids = func() { run(jobs) }, []int{store.Cmd.Process.Pid}
			}
			rounds(b, peers, jobs, "job", func(p *peer, _ int) { p.work() })
			var took time.Duration
			for _, t := range peers[1].took {
				took += t
			}
			b.ReportMetric(peers[1].cpu.Seconds()/took.Seconds(), "busy")
			b.ReportMetric(jobs/median(peers[0].took).Seconds(), lastRelease+"_jobs/s")
		})
	}
}

// callgrindTotal finds the instructions in a file of callgrind.
var callgrindTotal = regexp.MustCompile(`(?m)^(?:summary|totals): (\d+)`)

// instructions returns how many instructions a server under callgrind has run since the last call.
func instructions(b *testing.B, store *harness.DedicatedStore) float64 {
	store.Do("LOLWUT", "VERSION", "1")
	files, err := filepath.Glob(fmt.Sprintf("%s/count.%d.*", store.Dir, store.Cmd.Process.Pid))
	require.NoError(b, err)
	require.Len(b, files, 1, "callgrind needs a server with the names of its functions")
	text, err := os.ReadFile(files[0])
	require.NoError(b, err)
	require.NoError(b, os.Remove(files[0]))
	found := callgrindTotal.FindSubmatch(text)
	require.NotNil(b, found, "the file of callgrind has no total")
	n, _ := strconv.ParseFloat(string(found[1]), 64) // the pattern admits only numbers
	return n
}

// BenchmarkJobInstructions counts the instructions that Valkey runs for a job, outside the kernel. The count does not
// depend on the machine's load.
func BenchmarkJobInstructions(b *testing.B) {
	const jobs = 64
	leasetest.RequireTool(b, "valgrind", "--version")
	earlier, present := buildJobCalls(b)
	for _, row := range storeRows {
		b.Run(row.name, func(b *testing.B) {
			oneRound(b)
			store := shippedStore(b)
			// The command LOLWUT has callgrind write its count. The server's periodic work is left out.
			store.Wrap = `exec valgrind -q --tool=callgrind --toggle-collect=serverCron --collect-atstart=yes --dump-before=lolwutCommand ` +
				`--callgrind-out-file='` + store.Dir + `/count.%p' "$0" "$@" --slowlog-log-slower-than -1;`
			store.Start()
			if row.replica {
				addReplica(b, store)
			}
			count := func(program string) float64 {
				run := startJobCalls(b, program, store, row.flags)
				run(jobs)
				instructions(b, store)
				run(jobs)
				return instructions(b, store) / jobs
			}
			before, now := count(earlier), count(present)
			b.ReportMetric(0, "ns/op")
			b.ReportMetric(now, "instructions/job")
			b.ReportMetric(before, lastRelease+"_instructions/job")
			b.ReportMetric(now/before, "instructions_of_"+lastRelease)
		})
	}
}
