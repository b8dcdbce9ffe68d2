package starintel

import (
	"context"
	"encoding/json"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
	"github.com/starintel/fencerider/leaseclient/retry"
)

// sidecarTTL is shorter than the default, so that faults are over sooner.
const sidecarTTL = 12 * time.Second

// member is a server or an actor, with its sidecar and that sidecar's links.
type member struct {
	name    string
	launch  func()
	sidecar atomic.Pointer[harness.Sidecar]
	broker  *leasetest.Link
	// valkey has a link to each node.
	valkey []*leasetest.Link
	// process is guarded by the system's mutex.
	process process
}

// process is what the test has heard from the latest process of a server.
type process struct {
	// begun is set from the first step of a start on. overlaps is set if another replica has started at the same time.
	begun, overlaps bool
	starting        bool
	// schedules are its recurring targets.
	schedules []string
	// running and finished are the latest rounds of its timer, or nil.
	running, finished *round
}

// round is one turn of a server's timer, with the targets that it must dispatch.
type round struct {
	id      string
	targets []string
}

// tick notes that the timer has finished its round, and reports whether the next one begins.
func (p *process) tick(id string, wanted bool) (begins bool) {
	if p.running != nil {
		p.finished, p.running = p.running, nil
	}
	// The verdicts need one round of each server.
	if !p.starting && (wanted || p.finished == nil) {
		p.running = &round{id, slices.Clone(p.schedules)}
	}
	return p.running != nil
}

// add prepares a member in the namespace of a world.
func (s *system) add(name string, w *harness.World, build string, r recipe) *member {
	broker, brokerURL := harness.Link(s.t, w.AMQP)
	m := &member{name: name, broker: broker}
	s.members[name] = m
	// Each member has its own loopback address for Valkey, since a cluster tells its clients the ports.
	for _, node := range s.nodes {
		address := fmt.Sprintf("127.0.1.%d:%s", len(s.members), node.URL().Port())
		m.valkey = append(m.valkey, leasetest.NewLinkAt(s.t, address, node.Addr))
	}
	part := role{
		Names: s.Names, Name: name, Director: s.director, Prefetch: r.prefetch, CouchPort: s.freePort(), AMQPPort: s.freePort(),
		CouchLogin: login{w.Couch.User.Username(), harness.Passwords(w)["couchdb-password"]}, AMQPLogin: w.AMQP.User.String(),
	}
	encoded, err := json.Marshal(part)
	require.NoError(s.t, err)
	policy := filepath.Join(s.t.TempDir(), "policy.yaml")
	harness.MustWrite(s.t, policy, s.Policy(r.policy))
	settings := []string{
		roleVariable + "=" + string(encoded), "FENCERIDER_POLICY_FILE=" + policy,
		"FENCERIDER_VALKEY_URL=" + harness.WithHost(w.Valkey, m.valkey[0].Addr()), "FENCERIDER_AMQP_URL=" + brokerURL,
		"FENCERIDER_LOG_LEVEL=warn", "FENCERIDER_AUDIT_FILE=" + filepath.Join(s.t.TempDir(), "audit"),
		"FENCERIDER_TTL_DEFAULT=" + sidecarTTL.String(), "FENCERIDER_LEND_PAUSE=1s", "FENCERIDER_SWEEP_INTERVAL=2s",
	}
	ports := strings.NewReplacer(":5984", ":"+part.CouchPort, ":5672", ":"+part.AMQPPort, ":5673", ":"+s.freePort())
	for _, variable := range r.environment {
		settings = append(settings, ports.Replace(variable))
	}
	program, err := os.Executable()
	require.NoError(s.t, err)
	harness.Binary(s.t, build)
	m.launch = func() { m.sidecar.Store(w.StartWith(build, nil, []string{"exec", "--", program}, settings...)) }
	return m
}

func (s *system) freePort() string {
	_, port, _ := net.SplitHostPort(harness.FreeAddr(s.t))
	return port
}

// supervise starts a member again whenever its sidecar exits, as Docker would, until ctx ends.
func (m *member) supervise(ctx context.Context) {
	for {
		select {
		case <-m.sidecar.Load().Exited:
		case <-ctx.Done():
		}
		if !retry.Sleep(ctx, time.Second) {
			return
		}
		m.launch()
	}
}

// cutOff makes Valkey unreachable for the member; false ends that.
func (m *member) cutOff(on bool) {
	for _, link := range m.valkey {
		link.SetDown(on)
	}
}

// busy reports whether the member's sidecar has a job, or is not ready.
func (m *member) busy() bool {
	sidecar := m.sidecar.Load()
	if ready, _ := sidecar.Readiness(); !ready {
		return true
	}
	return sidecar.Metric(`fencerider_jobs{state="waiting"}`)+sidecar.Metric(`fencerider_jobs{state="in_hand"}`) > 0
}
