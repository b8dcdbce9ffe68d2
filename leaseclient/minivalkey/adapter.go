// Package minivalkey is an in-memory substitute for Valkey that can run the lease store's real Lua
// scripts. It extends miniredis with the Valkey features that the scripts need. It is used by tests
// that run in virtual time, and by `fencerider dev` when valkey-server isn't installed.
//
// This package is internal to Fencerider and may change in any version. Other programs must not
// import it.
package minivalkey

import (
	"crypto/sha1"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/alicebob/miniredis/v2/server"
)

// Process describes the simulated server process, as reported by the INFO command.
type Process struct {
	// ID is reported as both run_id and master_replid.
	ID      uint64
	Started time.Time
	// Durable makes the server claim to have an append-only file.
	Durable bool
}

// Adapter implements the Valkey commands that miniredis doesn't support. It is safe for concurrent
// use.
type Adapter struct {
	// Edit, if set, rewrites each Lua script before miniredis runs it.
	Edit func(script string) string

	// digests maps the SHA-1 of each original script to the SHA-1 of its rewritten version, so that
	// EVALSHA finds the rewritten script.
	digests sync.Map
}

// Intercept is called from a miniredis pre-hook for each command, and emulates the server process
// p. It returns true if it replied to the command, or false if miniredis should run the command.
func (a *Adapter) Intercept(p Process, c *server.Peer, command string, args []string) bool {
	switch {
	case command == "INFO":
		c.WriteBulk(p.info())
		return true
	case command == "WAITAOF" && p.Durable:
		c.WriteLen(2)
		c.WriteInt(1)
		c.WriteInt(0)
		return true
	case command == "EVAL" && len(args) > 0:
		args[0] = a.translate(args[0])
	case command == "EVALSHA" && len(args) > 0:
		if changed, ok := a.digests.Load(args[0]); ok {
			args[0] = changed.(string)
		}
	}
	return false
}

func (p Process) info() string {
	appendOnly := 0
	if p.Durable {
		appendOnly = 1
	}
	const text = "redis_version:7\r\nrole:master\r\nconnected_slaves:0\r\nrun_id:%040[1]d\r\nmaster_replid:%040[1]d\r\nmaster_replid2:%040d\r\n" +
		"uptime_in_seconds:%d\r\naof_enabled:%d\r\naof_last_write_status:ok\r\nmaxmemory_policy:noeviction\r\n"
	return fmt.Sprintf(text, p.ID, 0, time.Since(p.Started)/time.Second, appendOnly)
}

// translate rewrites a Valkey Lua script so that miniredis can run it. It comments out the first
// line, whose Valkey flags miniredis can't parse. It also stubs out cjson.new and
// redis.acl_check_cmd, because miniredis has only one JSON decoder, with no options, and permits
// every command.
func (a *Adapter) translate(script string) string {
	changed := "--" + strings.ReplaceAll(script, "cjson.new()", "{decode = cjson.decode, decode_invalid_numbers = tostring}")
	changed = strings.ReplaceAll(changed, "redis.acl_check_cmd", "function() return true end")
	if a.Edit != nil {
		changed = a.Edit(changed)
	}
	a.digests.Store(digest(script), digest(changed))
	return changed
}

// digest returns the hex-encoded SHA-1 that identifies a script in EVALSHA.
func digest(script string) string { return fmt.Sprintf("%x", sha1.Sum([]byte(script))) }
