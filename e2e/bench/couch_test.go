package bench

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// benchConns is the number of connections of each peer.
const benchConns = 16

// peer is one of the compared ways to the same server: direct, through another proxy, or through a
// sidecar.
type peer struct {
	name string
	base string
	// pids are the processes whose processor time counts. CouchDB and Valkey are not among them.
	pids []int
	// before prepares a round, outside of the measured time.
	before func()
	// work does one round of this peer, where peers do different work.
	work func()
	took []time.Duration
	cpu  time.Duration
}

// cpuTime returns the processor time that processes have used since their start.
func cpuTime(b *testing.B, pids []int) (sum time.Duration) {
	for _, pid := range pids {
		// This is the id that clock_getcpuclockid returns. /proc counts only in hundredths of a second.
		const scheduled = 2
		var used unix.Timespec
		require.NoError(b, unix.ClockGettime(int32(^pid<<3|scheduled), &used))
		sum += time.Duration(used.Nano())
	}
	return sum
}

// plainSidecar runs a sidecar as it is shipped: without the race detector and with the default arrival
// bound. A busy server can take longer than the short bound of the tests.
func plainSidecar(b *testing.B, w *harness.World) *harness.Sidecar {
	b.Helper()
	return sidecarWithLease(w, "plain", "target")
}

// releasedSidecar is [plainSidecar] for the last release, with a target of its own.
func releasedSidecar(w *harness.World) *harness.Sidecar {
	return sidecarWithLease(w, lastRelease, "earlier")
}

func sidecarWithLease(w *harness.World, build, target string) *harness.Sidecar {
	// On a small machine, the last of 16 concurrent _bulk_docs can wait for longer than the default write timeout.
	return w.StartWithLease(build, target, "FENCERIDER_LOG_LEVEL=warn", "FENCERIDER_LEASE_TTL=60s", "FENCERIDER_ARRIVAL_BOUND=5s", "FENCERIDER_WRITE_TIMEOUT=2m")
}

// activeKey returns the key of an active lease of the world in the lease store.
func activeKey(w *harness.World) string {
	w.T.Helper()
	keys, err := w.Admin.Do(w.T.Context(), w.Admin.B().Keys().Pattern("{"+w.Namespace+":*}:lease:*").Build()).AsStrSlice()
	require.NoError(w.T, err)
	require.NotEmpty(w.T, keys, "the record of a lease")
	return keys[0]
}

// nginx starts nginx as a proxy in front of CouchDB. With the key of a lease, it asks the lease
// store before each request whether the lease is held, as many people do today.
func nginx(b *testing.B, w *harness.World, key string) peer {
	b.Helper()
	leasetest.RequireTool(b, "test", "-e", "/usr/lib/nginx/modules/ngx_http_lua_module.so")
	dir := b.TempDir()
	addr := harness.FreeAddr(b)
	check := ""
	if key != "" {
		admin := leasetest.ServiceURL(b, "FENCERIDER_TEST_VALKEY_ADMIN_URL")
		password, _ := admin.User.Password()
		check = fmt.Sprintf(`access_by_lua_block {
        local function call(s, ...)
          local args = {...}
          local out = {"*", #args, "\r\n"}
          for _, a in ipairs(args) do out[#out + 1] = "$" .. #a .. "\r\n" .. a .. "\r\n" end
          s:send(out)
          local line = s:receive()
          if line and line:sub(1, 1) == "$" then line = s:receive(tonumber(line:sub(2))); s:receive(2) end
          return line
        end
        local s = ngx.socket.tcp()
        local ok = s:connect(%q, %s)
        if not ok then return ngx.exit(503) end
        if s:getreusedtimes() == 0 then call(s, "AUTH", %q, %q) end
        local ends = call(s, "HGET", %q, "expires_at")
        s:setkeepalive(10000, 64)
        if not ends or not tonumber(ends) or tonumber(ends) < ngx.now() * 1000 then return ngx.exit(403) end
      }`, admin.Hostname(), admin.Port(), admin.User.Username(), password, key)
	}
	conf := fmt.Sprintf(`load_module /usr/lib/nginx/modules/ndk_http_module.so;
load_module /usr/lib/nginx/modules/ngx_http_lua_module.so;
worker_processes 2; daemon off; master_process on; pid %[1]s/pid; error_log stderr error;
events { worker_connections 1024; }
http {
  access_log off; client_body_temp_path %[1]s/body; proxy_temp_path %[1]s/proxy; fastcgi_temp_path %[1]s/f; uwsgi_temp_path %[1]s/u; scgi_temp_path %[1]s/s;
  client_body_buffer_size 1m; proxy_buffers 32 64k; proxy_buffer_size 64k; keepalive_requests 1000000;
  upstream couch { server %[2]s; keepalive 64; keepalive_requests 1000000; }
  server {
    listen %[3]s;
    location / { %[4]s
      proxy_pass http://couch; proxy_http_version 1.1; proxy_set_header Connection ""; proxy_set_header Host $host;
    }
  }
}
`, dir, w.Couch.Host, addr, check)
	file := filepath.Join(dir, "nginx.conf")
	require.NoError(b, os.WriteFile(file, []byte(conf), 0o600))
	require.NoError(b, os.Chmod(dir, 0o755))
	cmd := exec.Command("/usr/sbin/nginx", "-p", dir, "-c", file)
	var log bytes.Buffer
	cmd.Stderr = &log
	require.NoError(b, cmd.Start())
	b.Cleanup(func() {
		_ = cmd.Process.Signal(os.Interrupt)
		_ = cmd.Wait()
		if b.Failed() {
			b.Logf("nginx: %s", log.String())
		}
	})
	leasetest.Eventually(b, "nginx answers", func() bool {
		res, err := http.Get("http://" + addr + "/")
		if err != nil {
			return false
		}
		_ = res.Body.Close()
		return true
	})
	children, err := os.ReadFile(fmt.Sprintf("/proc/%d/task/%d/children", cmd.Process.Pid, cmd.Process.Pid))
	require.NoError(b, err)
	p := peer{name: "nginx", base: "http://" + addr}
	for _, f := range strings.Fields(string(children)) {
		pid, err := strconv.Atoi(f)
		if err != nil {
			b.Fatal(err)
		}
		p.pids = append(p.pids, pid)
	}
	return p
}

// sender sends a request about a database, and returns the body of a response with the status want.
type sender func(method, path, body string, want int) ([]byte, error)

// load does n units of work over some connections to the URL of a database.
func load(w *harness.World, b *testing.B, database string, connections, n int, unit func(i int, send sender) error) {
	b.Helper()
	tr := &http.Transport{MaxIdleConnsPerHost: connections, MaxConnsPerHost: connections, DisableCompression: true}
	defer tr.CloseIdleConnections()
	send := func(method, path, body string, want int) ([]byte, error) {
		r, err := http.NewRequest(method, database+path, strings.NewReader(body))
		if err != nil {
			return nil, err
		}
		w.SetCredentials(r)
		r.Header.Set("Content-Type", "application/json")
		res, err := tr.RoundTrip(r)
		if err != nil {
			return nil, err
		}
		defer res.Body.Close()
		text, err := io.ReadAll(res.Body)
		if res.StatusCode != want {
			return nil, fmt.Errorf("%d %.300s", res.StatusCode, text)
		}
		return text, err
	}
	var wg sync.WaitGroup
	var taken atomic.Int64
	failures := make([]error, connections)
	for c := range connections {
		wg.Go(func() {
			for i := int(taken.Add(1)); i <= n && failures[c] == nil; i = int(taken.Add(1)) {
				failures[c] = unit(i-1, send)
			}
		})
	}
	wg.Wait()
	require.NoError(b, errors.Join(failures...))
}

// releasedPeer returns a sidecar of the last release.
func releasedPeer(w *harness.World) *peer {
	earlier := releasedSidecar(w)
	return &peer{name: lastRelease, base: "http://" + earlier.Couch, pids: []int{earlier.Cmd.Process.Pid}}
}

// compare sends the same requests through every peer and through the last release, and reports the results.
func compare(w *harness.World, b *testing.B, peers []*peer, n, want int, request func(name string, round, i int) (method, path, body string)) {
	b.Helper()
	rounds(b, slices.Insert(peers, 1, releasedPeer(w)), n, "request", func(p *peer, round int) {
		load(w, b, p.base+"/"+w.DB, benchConns, n, func(i int, send sender) error {
			method, path, body := request(p.name, round, i)
			_, err := send(method, path, body, want)
			return err
		})
	})
}

// speeds returns the speed of one peer as a ratio to another one's, for each round, the least first.
func speeds(of, to *peer) []float64 {
	ratios := make([]float64, len(of.took))
	for i := range ratios {
		ratios[i] = to.took[i].Seconds() / of.took[i].Seconds()
	}
	slices.Sort(ratios)
	return ratios
}

// rounds runs work of n units with every peer in turn. It reports the speed of the last peer as a
// ratio to each other one: the median of all rounds, the least and the most.
func rounds(b *testing.B, peers []*peer, n int, unit string, work func(p *peer, round int)) {
	b.Helper()
	round := 0
	for b.Loop() {
		round++
		for k := range peers {
			// Each round begins with another peer.
			p := peers[(k+round)%len(peers)]
			if p.before != nil {
				p.before()
			}
			cpu, start := cpuTime(b, p.pids), time.Now()
			work(p, round)
			p.took = append(p.took, time.Since(start))
			p.cpu += cpuTime(b, p.pids) - cpu
		}
	}
	mine := peers[len(peers)-1]
	for _, p := range peers[:len(peers)-1] {
		ratios := speeds(mine, p)
		b.ReportMetric(ratios[round/2], "of_"+p.name)
		b.ReportMetric(ratios[0], "of_"+p.name+"_least")
		b.ReportMetric(ratios[round-1], "of_"+p.name+"_most")
	}
	for _, p := range peers {
		if len(p.pids) > 0 {
			b.ReportMetric(float64(p.cpu.Microseconds())/float64(n*round), p.name+"_cpu_µs/"+unit)
		}
	}
	b.ReportMetric(float64(n)/median(mine.took).Seconds(), unit+"s/s")
}

// kilobyte is the body of a document of about a kilobyte.
var kilobyte = `{"dtype":"result","n":1.5,"text":"` + strings.Repeat("x", 950) + `"}`

// benchWorld returns a world and two peers: CouchDB directly, and a sidecar that holds the lease.
func benchWorld(b *testing.B) (*harness.World, *peer, *peer) {
	b.Helper()
	w := harness.NewWorld(b)
	s := plainSidecar(b, w)
	direct := url.URL{Scheme: "http", Host: w.Couch.Host}
	return w, &peer{name: "direct", base: direct.String()}, &peer{name: "sidecar", base: "http://" + s.Couch, pids: []int{s.Cmd.Process.Pid}}
}

// BenchmarkCouchPut writes documents of a kilobyte directly, through nginx that checks the lease
// before it forwards, and through the sidecar. Only the sidecar is a fence.
func BenchmarkCouchPut(b *testing.B) {
	w, direct, mine := benchWorld(b)
	lua := nginx(b, w, activeKey(w))
	compare(w, b, []*peer{direct, &lua, mine}, 400, http.StatusCreated, func(name string, round, i int) (string, string, string) {
		return http.MethodPut, fmt.Sprintf("/%s-%d-%d", name, round, i), kilobyte
	})
}

// BenchmarkCouchGet reads a document: directly, through nginx, and through the
// sidecar.
func BenchmarkCouchGet(b *testing.B) {
	w, direct, mine := benchWorld(b)
	plain := nginx(b, w, "")
	w.Direct(http.MethodPut, "/doc", kilobyte, http.StatusCreated)
	compare(w, b, []*peer{direct, &plain, mine}, 1000, http.StatusOK, func(string, int, int) (string, string, string) {
		return http.MethodGet, "/doc", ""
	})
}

// BenchmarkCouchFeed reads the changes of a thousand documents with their contents:
// directly, through nginx, and through the sidecar.
func BenchmarkCouchFeed(b *testing.B) {
	w, direct, mine := benchWorld(b)
	plain := nginx(b, w, "")
	docs := make([]string, 1000)
	for i := range docs {
		docs[i] = kilobyte
	}
	w.Direct(http.MethodPost, "/_bulk_docs", `{"docs":[`+strings.Join(docs, ",")+`]}`, http.StatusCreated)
	compare(w, b, []*peer{direct, &plain, mine}, 30, http.StatusOK, func(string, int, int) (string, string, string) {
		return http.MethodGet, "/_changes?include_docs=true", ""
	})
}
