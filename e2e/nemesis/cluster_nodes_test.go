//go:build cluster

package nemesis

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

const (
	// clusterSize is the number of nodes of each server.
	clusterSize = 3
	// nodeStart is how long a node may take to start and to catch up, on a busy machine.
	nodeStart = 5 * time.Minute
	// frugalErlang lets six Erlang nodes share two processors, and keeps them on the loopback interface.
	frugalErlang = "+S 1 +sbwt none +sbwtdcpu none +sbwtdio none -start_epmd false -kernel inet_dist_use_interface {127,0,0,1}"
)

// clusterNode is one machine of a cluster: processes that start, freeze and die together.
type clusterNode struct {
	dir, addr string
	env       []string
	commands  [][]string
	running   []*exec.Cmd
}

// start starts the processes of a node. They end with the test's process at the latest.
func (n *clusterNode) start(t testing.TB) {
	t.Helper()
	out, err := os.Create(filepath.Join(n.dir, "out"))
	require.NoError(t, err)
	defer out.Close()
	for _, args := range n.commands {
		cmd := exec.Command(args[0], args[1:]...)
		cmd.Dir, cmd.Env, cmd.Stdout, cmd.Stderr = n.dir, n.env, out, out
		cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Pdeathsig: syscall.SIGKILL}
		if err := cmd.Start(); err != nil {
			t.Fatalf("%v; `make test-cluster` installs the servers", err)
		}
		n.running = append(n.running, cmd)
	}
}

// signal sends a signal to all processes of a node. After SIGKILL it waits for their end.
func (n *clusterNode) signal(sig syscall.Signal) {
	for _, cmd := range n.running {
		_ = syscall.Kill(-cmd.Process.Pid, sig)
	}
	if sig == syscall.SIGKILL {
		for _, cmd := range n.running {
			_ = cmd.Wait()
		}
		n.running = nil
	}
}

// output returns what a node has printed since its start.
func (n *clusterNode) output() string {
	b, _ := os.ReadFile(filepath.Join(n.dir, "out"))
	return string(b)
}

// write puts a file into the folder of a node, and returns its path.
func (n *clusterNode) write(t testing.TB, name, text string) string {
	t.Helper()
	harness.MustWrite(t, filepath.Join(n.dir, name), text)
	return filepath.Join(n.dir, name)
}

// clusters are the three servers. All their users have the same password.
type clusters struct {
	cache, password string
	env             []string
	// nodes has the nodes of "couchdb", "rabbitmq" and "valkey". Each node of Valkey has a sentinel.
	nodes     map[string][]*clusterNode
	sentinels []string
}

// startClusters starts all nodes, creates the shipped users, and has new worlds use them.
func startClusters(t *testing.T) *clusters {
	t.Helper()
	cache, err := filepath.Abs(".cache")
	require.NoError(t, err)
	c := &clusters{cache: cache, password: rand.Text(), nodes: map[string][]*clusterNode{}}
	epmd := c.add(t, "epmd")
	epmd.commands = [][]string{{cache + "/latest/bin/epmd", "-address", "127.0.0.1", "-port", portOfAddr(epmd.addr)}}
	epmd.start(t)
	secret := epmd.write(t, ".erlang.cookie", c.password)
	c.env = []string{
		"PATH=" + cache + "/latest/bin:" + cache + "/latest/lib/rabbitmq/sbin:" + os.Getenv("PATH"), "HOME=" + epmd.dir, "LANG=C.UTF-8",
		"ERL_EPMD_ADDRESS=127.0.0.1", "ERL_EPMD_PORT=" + portOfAddr(epmd.addr), "ERL_CRASH_DUMP_SECONDS=0",
		"SIDECAR_PASSWORD_FILE=" + secret, "WORKER_PASSWORD_FILE=" + secret,
		"COUCHDB_NETRC=" + epmd.write(t, "netrc", "machine 127.0.0.1 login admin password "+c.password),
	}
	for i := range clusterSize {
		c.addRabbitMQ(t, i).start(t)
		c.addCouchDB(t, i).start(t)
		c.addValkey(t, i).start(t)
	}
	first := c.nodes["couchdb"][0].addr
	for _, path := range []string{"/_node/_local/_nodes/couch1@127.0.0.1", "/_node/_local/_nodes/couch2@127.0.0.1"} {
		leasetest.EventuallyIn(t, nodeStart, "PUT "+path, func() bool {
			code := c.request(t.Context(), "admin", http.MethodPut, first+path, "{}").Code
			return code == http.StatusCreated || code == http.StatusConflict
		})
	}
	c.heal(t)
	if a := c.request(t.Context(), "admin", http.MethodPut, first+"/_users", ""); a.Code/100 != 2 {
		t.Fatalf("create the database of users: %+v", a)
	}
	c.setUp(t, "rabbitmq", `amq\.default`, "q_.*")
	t.Setenv("FENCERIDER_TEST_COUCHDB_URL", c.url("http", "admin", first))
	t.Setenv("FENCERIDER_TEST_AMQP_URL", "amqp://guest:guest@"+c.nodes["rabbitmq"][0].addr+"/")
	t.Setenv("FENCERIDER_TEST_VALKEY_ADMIN_URL", c.url("valkey", "admin", c.nodes["valkey"][0].addr))
	t.Setenv("FENCERIDER_TEST_VALKEY_URL", c.url("valkey", "fencerider", c.sentinels[0])+"?master_set=leases&addr="+strings.Join(c.sentinels[1:], "&addr="))
	return c
}

// add makes a node of a server. The node is killed at the end of the test.
func (c *clusters) add(t *testing.T, server string) *clusterNode {
	n := &clusterNode{dir: t.TempDir(), addr: harness.FreeAddr(t), env: slices.Clone(c.env)}
	c.nodes[server] = append(c.nodes[server], n)
	t.Cleanup(func() {
		n.signal(syscall.SIGKILL)
		if out := n.output(); t.Failed() {
			t.Logf("last output of %s at %s:\n%s", server, n.addr, out[max(0, len(out)-2000):])
		}
	})
	return n
}

// addRabbitMQ prepares a node whose queues are quorum queues by default.
func (c *clusters) addRabbitMQ(t *testing.T, i int) *clusterNode {
	n := c.add(t, "rabbitmq")
	conf := "default_queue_type = quorum\ncluster_formation.peer_discovery_backend = classic_config\n"
	for k := range clusterSize {
		conf += fmt.Sprintf("cluster_formation.classic_config.nodes.%d = rabbit%d@localhost\n", k+1, k)
	}
	n.env = append(n.env, fmt.Sprintf("RABBITMQ_NODENAME=rabbit%d@localhost", i),
		"RABBITMQ_NODE_IP_ADDRESS=127.0.0.1", "RABBITMQ_NODE_PORT="+portOfAddr(n.addr), "RABBITMQ_DIST_PORT="+portOfAddr(harness.FreeAddr(t)),
		"RABBITMQ_MNESIA_BASE="+n.dir, "RABBITMQ_LOG_BASE="+n.dir, "RABBITMQ_CONF_ENV_FILE=/dev/null",
		"RABBITMQ_CONFIG_FILE="+n.write(t, "rabbitmq.conf", conf), "RABBITMQ_ENABLED_PLUGINS_FILE="+n.write(t, "plugins", "[]."),
		"RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS="+frugalErlang, "RABBITMQ_CTL_ERL_ARGS="+frugalErlang,
		"RUNNING_UNDER_SYSTEMD=true") // the start script then becomes the broker instead of its parent
	n.commands = [][]string{{c.cache + "/latest/lib/rabbitmq/sbin/rabbitmq-server"}}
	return n
}

// addCouchDB prepares a node with a copy of every database. deploy/services.sh says why compression is off.
func (c *clusters) addCouchDB(t *testing.T, i int) *clusterNode {
	n, home := c.add(t, "couchdb"), c.cache+"/couchdb/lib/couchdb"
	ini := fmt.Sprintf("[couchdb]\ndatabase_dir=%[1]s\nview_index_dir=%[1]s\nfile_compression=none\n[cluster]\nn=3\nq=1\n[log]\nlevel=error\n"+
		"[chttpd]\nbind_address=127.0.0.1\nport=%s\n[admins]\nadmin=%s\n", n.dir, portOfAddr(n.addr), c.password)
	args := fmt.Sprintf("-name couch%d@127.0.0.1 -noinput +Bd -kernel prevent_overlapping_partitions false %s\n", i, frugalErlang)
	n.env = append(n.env, "COUCHDB_URL=http://"+n.addr, "COUCHDB_ARGS_FILE="+n.write(t, "vm.args", args),
		"COUCHDB_INI_FILES="+home+"/etc/default.ini "+n.write(t, "node.ini", ini))
	n.commands = [][]string{{home + "/bin/couchdb"}}
	return n
}

// addValkey prepares a server and its sentinel, as described in
// docs/high-availability.md#valkey-with-sentinel.
func (c *clusters) addValkey(t *testing.T, i int) *clusterNode {
	shipped := func(name string) string {
		b, err := os.ReadFile("deploy/valkey/" + name)
		require.NoError(t, err)
		return strings.ReplaceAll(string(b), "@PASSWORD_SHA256@", fmt.Sprintf("%x", sha256.Sum256([]byte(c.password))))
	}
	n := c.add(t, "valkey")
	primary := "127.0.0.1 " + portOfAddr(c.nodes["valkey"][0].addr)
	conf := shipped("valkey.conf") + fmt.Sprintf("bind 127.0.0.1\nport %s\naclfile %s\nprimaryuser admin\nprimaryauth %s\n",
		portOfAddr(n.addr), n.write(t, "users.acl", shipped("users.acl")+"user admin on >"+c.password+" ~* &* +@all\n"), c.password)
	if i > 0 {
		conf += "replicaof " + primary + "\n"
	}
	c.sentinels = append(c.sentinels, harness.FreeAddr(t))
	sentinel := fmt.Sprintf("bind 127.0.0.1\nport %s\nsentinel monitor leases %s 2\nsentinel auth-user leases admin\nsentinel auth-pass leases %s\n"+
		"sentinel down-after-milliseconds leases 5000\nsentinel failover-timeout leases 10000\n", portOfAddr(c.sentinels[i]), primary, c.password)
	server := c.cache + "/latest/bin/valkey-server"
	n.commands = [][]string{{server, n.write(t, "valkey.conf", conf)}, {server, n.write(t, "sentinel.conf", sentinel), "--sentinel"}}
	return n
}

// setUp runs the shipped script that creates the users of a server.
func (c *clusters) setUp(t testing.TB, server string, args ...string) {
	t.Helper()
	cmd := exec.Command("deploy/"+server+"/setup.sh", args...)
	cmd.Env = c.nodes[server][0].env
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("set up %s: %v\n%s", server, err, out)
	}
}

// heal wakes frozen nodes, starts dead ones, and waits until each cluster can lose a node again.
func (c *clusters) heal(t testing.TB) {
	t.Helper()
	for _, nodes := range c.nodes {
		for _, n := range nodes {
			if n.signal(syscall.SIGCONT); n.running == nil {
				n.start(t)
			}
		}
	}
	for i := range clusterSize {
		leasetest.EventuallyIn(t, nodeStart, "RabbitMQ runs", func() bool { return strings.Contains(c.nodes["rabbitmq"][i].output(), "completed with") })
		leasetest.EventuallyIn(t, nodeStart, "a node of CouchDB sees all others", func() bool {
			// The answer lists the nodes that are connected, and those that should be.
			return strings.Count(c.request(context.Background(), "admin", http.MethodGet, c.nodes["couchdb"][i].addr+"/_membership", "").Body, "@") == 2*clusterSize
		})
		leasetest.EventuallyIn(t, nodeStart, "a sentinel sees all others", func() bool {
			info := c.valkey(c.sentinels[i], "info", "sentinel")
			return strings.Contains(info, "slaves=2,sentinels=3") && strings.Contains(info, "sentinel_tilt:0")
		})
	}
	leasetest.EventuallyIn(t, nodeStart, "Valkey has two replicas", func() bool { return c.primary(2, -1) >= 0 })
}

// primary returns the node of Valkey that is a primary with so many replicas, or -1. It does not ask
// the node down.
func (c *clusters) primary(replicas, down int) int {
	for i, n := range c.nodes["valkey"] {
		if i == down {
			continue
		}
		info := c.valkey(n.addr, "--user", "admin", "info", "replication")
		if strings.Contains(info, "role:master") && strings.Count(info, "state=online") >= replicas {
			return i
		}
	}
	return -1
}

// valkey returns the output of valkey-cli, which is empty where the server does not answer.
func (c *clusters) valkey(addr string, args ...string) string {
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()
	cmd := exec.CommandContext(ctx, c.cache+"/latest/bin/valkey-cli", append([]string{"-p", portOfAddr(addr)}, args...)...)
	cmd.Env = []string{"REDISCLI_AUTH=" + c.password}
	out, _ := cmd.Output()
	return string(out)
}

// request asks CouchDB or a sidecar as a user. The status is zero where there was no answer.
func (c *clusters) request(ctx context.Context, user, method, hostAndPath, body string) harness.Response {
	r, err := http.NewRequestWithContext(ctx, method, "http://"+hostAndPath, strings.NewReader(body))
	var a harness.Response
	if err == nil {
		r.SetBasicAuth(user, c.password)
		r.Header.Set("Content-Type", "application/json")
		a, err = new(harness.World).Send(r)
	}
	if err != nil {
		return harness.Response{Body: err.Error()}
	}
	return a
}

// url returns the URL of a server with a user's credentials.
func (c *clusters) url(scheme, user, addr string) string {
	return (&url.URL{Scheme: scheme, User: url.UserPassword(user, c.password), Host: addr}).String()
}

// hosts lists the nodes of a server for a sidecar that prefers one of them.
func (c *clusters) hosts(server string, first int) string {
	var addrs []string
	for i := range clusterSize {
		addrs = append(addrs, c.nodes[server][(first+i)%clusterSize].addr)
	}
	return strings.Join(addrs, ",")
}

// portOfAddr returns the port of "host:port".
func portOfAddr(addr string) string {
	_, port, _ := net.SplitHostPort(addr)
	return port
}
