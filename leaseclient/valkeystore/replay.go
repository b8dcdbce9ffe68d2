package valkeystore

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/valkey-io/valkey-go"

	"github.com/starintel/fencerider/leaseclient"
)

// errReplay is wrapped by the error of an [AlertReplay].
var errReplay = errors.New("the lease store will lose data the next time it restarts")

// replayEvery is the interval between two checks that the server can replay its
// append-only file.
const replayEvery = time.Hour

// aofCommands lists the write commands that the store's scripts add to the append-only file, each
// with sample arguments for ACL DRYRUN.
var aofCommands = [][]string{
	{"HSET", "a", "b"}, {"HDEL", "a"}, {"DEL"}, {"PEXPIREAT", "1"},
	{"LPUSH", "a"}, {"LTRIM", "0", "1"}, {"XADD", "*", "a", "b"}, {"ZADD", "0", "a"}, {"ZREM", "a"},
}

// replayOf checks whether a server will be able to replay its whole append-only file when it next
// starts. Valkey replays the file as the user "default", and drops every transaction that this user
// isn't allowed to run. Each script's writes are logged as one transaction.
func (s *Store) replayOf(ctx context.Context, client valkey.Client) leaseclient.Replay {
	if s.runsWithoutAOF(ctx, client) {
		return leaseclient.ReplayNone
	}
	written := aofCommands
	if s.starIntel != nil {
		written = append(written[:len(written):len(written)], []string{"SET", "a"})
	}
	cmds := make(valkey.Commands, 0, len(written))
	for _, c := range written {
		cmds = append(cmds, client.B().AclDryrun().Username("default").Command(c[0]).Arg(append([]string{s.keys.marker(0)}, c[1:]...)...).Build())
	}
	for _, res := range client.DoMulti(ctx, cmds...) {
		switch text, err := res.ToString(); {
		case denied(err) && s.hasLegacyACL(ctx, client):
			return leaseclient.ReplayHidden
		case err != nil:
			return leaseclient.ReplayUnknown
		case text != "OK":
			return leaseclient.ReplayPartial
		}
	}
	return leaseclient.ReplayWhole
}

// hasLegacyACL guesses whether the store's user comes from the ACL file that shipped with v0.1.0.
// It is called when the user may not run ACL DRYRUN. The v0.1.0 user is a named user that may run
// only the commands that the store needs, so even ACL WHOAMI and ECHO are denied. A hosting
// provider, by contrast, denies administrative commands but allows harmless ones.
func (s *Store) hasLegacyACL(ctx context.Context, client valkey.Client) bool {
	if name := s.clientOption.Username; name == "" || name == "default" {
		return false
	}
	b := client.B()
	return denied(client.Do(ctx, b.AclWhoami().Build()).Error()) && denied(client.Do(ctx, b.Echo().Message("").Build()).Error())
}

// worstReplay calls replayOf for every server, and returns the worst result.
func (s *Store) worstReplay(ctx context.Context, client valkey.Client) leaseclient.Replay {
	if client.Mode() != valkey.ClientModeCluster {
		return s.replayOf(ctx, client)
	}
	worst := leaseclient.ReplayWhole
	order := []leaseclient.Replay{
		leaseclient.ReplayWhole, leaseclient.ReplayUnknown, leaseclient.ReplayNone, leaseclient.ReplayHidden, leaseclient.ReplayPartial,
	}
	for _, node := range client.Nodes() {
		if r := s.replayOf(ctx, node); slices.Index(order, r) > slices.Index(order, worst) {
			worst = r
		}
	}
	return worst
}

// warnOfReplay raises an alert if the server's ACL would make it lose data on its next start. No
// operation is refused, because nothing has been lost yet and the operator can fix the ACL while
// the server is running.
func (s *Store) warnOfReplay(ctx context.Context, op string, client valkey.Client) {
	now := s.opts.Clock.Boot()
	s.mu.Lock()
	due := s.replayCheckedAt == 0 || now-s.replayCheckedAt >= replayEvery
	if due {
		s.replayCheckedAt = max(1, now)
	}
	s.mu.Unlock()
	if !due || s.opts.AllowVolatile || s.opts.OnAlert == nil {
		return
	}
	var why string
	switch s.worstReplay(ctx, client) {
	case leaseclient.ReplayPartial:
		why = "Valkey replays its append-only file as the user \"default\", which lacks the required write permissions"
	case leaseclient.ReplayHidden:
		why = "Valkey appears to use the ACL file from v0.1.0, in which the user \"default\" cannot replay the append-only file " +
			"(the lease store's user is not allowed to verify this)"
	default:
		return
	}
	remedy := leaseclient.ReplayRemedy + starIntelACLHint
	if s.starIntel != nil {
		remedy = leaseclient.StarIntelReplayRemedy
	}
	s.alert(call{op: op}, fmt.Errorf("%w: %s; before restarting Valkey, %s", errReplay, why, remedy))
}

// denied reports whether err is a NOPERM error, which means that the Valkey user isn't allowed to
// run the command.
func denied(err error) bool {
	e, ok := valkey.IsValkeyErr(err)
	return ok && strings.HasPrefix(e.Error(), "NOPERM")
}
