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
var errReplay = errors.New("the lease store loses what scripts wrote when it starts the next time")

// replayEvery is the interval between two checks that the server can replay its
// append-only file.
const replayEvery = time.Hour

// aofCommands are the commands that scripts leave in the append-only file, each with
// arguments that it takes.
var aofCommands = [][]string{
	{"HSET", "a", "b"}, {"HDEL", "a"}, {"DEL"}, {"PEXPIREAT", "1"},
	{"LPUSH", "a"}, {"LTRIM", "0", "1"}, {"XADD", "*", "a", "b"}, {"ZADD", "0", "a"}, {"ZREM", "a"},
}

// replayOf asks one server whether it will load its whole append-only file at its next
// start. Valkey replays the file as the user "default", and drops every transaction that
// this user may not run. The writes of a script are one transaction.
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

// hasLegacyACL reports whether a user that may not run ACL DRYRUN looks like the user of the first
// release's ACL file. That user has a name, and may run only the commands that the store needs. A
// provider forbids administration, but no harmless command. Its refusal says nothing about the ACL file.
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

// warnOfReplay raises an alert if the next start of the server would lose data. No
// operation is refused, because nothing is lost yet and the operator can correct the ACL
// while the server runs.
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
		why = "its user \"default\" may not write everything"
	case leaseclient.ReplayHidden:
		why = "this user may not ask whether its user \"default\" may write everything, and in the ACL file of v0.1.0 it may not"
	default:
		return
	}
	remedy := leaseclient.ReplayRemedy + starIntelACLHint
	if s.starIntel != nil {
		remedy = leaseclient.StarIntelReplayRemedy
	}
	s.alert(call{op: op}, fmt.Errorf("%w: %s; before that, %s", errReplay, why, remedy))
}

// denied reports whether the server has refused a command to this user.
func denied(err error) bool {
	e, ok := valkey.IsValkeyErr(err)
	return ok && strings.HasPrefix(e.Error(), "NOPERM")
}
