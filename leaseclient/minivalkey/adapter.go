// Package minivalkey runs the real scripts of the lease store in memory. It extends miniredis by the features of Valkey that
// the scripts need. Tests in virtual time use it, and so does `fencerider dev` where no valkey-server is installed.
//
// This package may change with any version: other programs must not import it.
package minivalkey

import (
	"crypto/sha1"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/alicebob/miniredis/v2/server"
)

// Process describes one run of a server, as INFO shows it.
type Process struct {
	// ID is the run id and the replication id.
	ID      uint64
	Started time.Time
	// Durable says that the server claims to have an append-only file.
	Durable bool
}

// Adapter handles the commands that miniredis lacks. It is safe for concurrent use.
type Adapter struct {
	// Edit, if set, changes the text of each script before the server sees it.
	Edit func(script string) string

	// digests maps the digest of a script to that of its changed text.
	digests sync.Map
}

// Intercept is a hook of miniredis for a process. It reports whether it has replied to the command.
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

// translate returns a script in the form that miniredis runs. miniredis cannot read the first line, which has flags for Valkey.
// It has only one JSON decoder, which has no options, and it permits every command.
func (a *Adapter) translate(script string) string {
	changed := "--" + strings.ReplaceAll(script, "cjson.new()", "{decode = cjson.decode, decode_invalid_numbers = tostring}")
	changed = strings.ReplaceAll(changed, "redis.acl_check_cmd", "function() return true end")
	if a.Edit != nil {
		changed = a.Edit(changed)
	}
	a.digests.Store(digest(script), digest(changed))
	return changed
}

// digest returns the SHA-1 by which EVALSHA names a script.
func digest(script string) string { return fmt.Sprintf("%x", sha1.Sum([]byte(script))) }
