// Package valkey configures a standalone Valkey server for durability and creates the sidecars'
// user. [Inspect] plans the changes without making any, and [Plan.Apply] makes them.
//
// The changes must not harm other programs that use the server, or prevent it from restarting. The
// package takes these precautions:
//
//   - With noeviction, a full cache refuses writes. Setup therefore fails if the server is in use
//     and configured to evict keys.
//   - Other programs could hit a new maxmemory limit, so the limit is set only on an unused server.
//   - Valkey replays the append-only file as the user "default", and drops the commands that this
//     user may not run. Setup therefore won't turn on appendonly if the server is in use and that
//     user is restricted.
//   - With appendonly on, Valkey starts empty if the append-only file doesn't exist yet. The
//     setting is therefore saved only once that file is complete.
//   - CONFIG REWRITE can declare a user or module a second time; see [Plan.rewriteRisk].
//
// The changes are saved with ACL SAVE and CONFIG REWRITE. CONFIG REWRITE runs only if the server
// has no modules and one of the following is true:
//
//   - The server uses an ACL file.
//   - Setup can read the main configuration file, and that file declares every user.
//   - The only user is "default", exactly as requirepass defines it, and setup finds no include
//     directive. If requirepass is empty, the configuration file must also be readable.
//
// Otherwise, setup prints the lines for the operator to add. It does the same if Valkey can't write
// a file, or if an included file would turn the durability settings off again. Every later run
// prints the lines and fails, until setup finds them in the file or the changes have survived a
// restart.
package valkey

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/starintel/fencerider/cmd/fencerider/internal/diagnose"
	"github.com/starintel/fencerider/cmd/fencerider/internal/setup/change"
	shipped "github.com/starintel/fencerider/deploy/valkey"
)

const manualSetupHint = "see docs/setup.md#by-hand"

// User holds the credentials of a Valkey user.
type User struct{ Name, Password string }

// ACLFile returns the ACL file from deploy/valkey, with u's name and password hash filled in for
// the sidecars' user.
func (u User) ACLFile() string {
	return strings.NewReplacer("@PASSWORD_SHA256@", hashOf(u.Password), "user fencerider", "user "+u.Name).Replace(shipped.Users)
}

// line returns the "user ..." line that declares u in the ACL file.
func (u User) line() string {
	_, line, _ := strings.Cut(strings.TrimSpace(u.ACLFile()), "\n")
	return line
}

func hashOf(password string) string { return fmt.Sprintf("%x", sha256.Sum256([]byte(password))) }

// ErrUserExists means that the sidecars' user already exists in Valkey, but setup can't log in as
// that user.
var ErrUserExists = errors.New("the user already exists in Valkey")

type setting struct{ name, value string }

// Pending records the changes that setup has started making and that Valkey might lose on restart.
// It is stored between runs of setup.
type Pending struct {
	// RunID is the run_id from Valkey's INFO, which changes every time Valkey starts.
	RunID string `json:"run_id"`
	// Changed lists the names of the Valkey settings that setup changes.
	Changed []string `json:"changed"`
	// KeepsUser is set once the sidecars' user has survived a Valkey restart.
	KeepsUser bool `json:"keeps_user,omitempty"`
	// HasUser is set if the sidecars' user can currently log in to Valkey.
	HasUser bool `json:"-"`
}

// Plan holds the changes that setup will make to a Valkey server, and an open connection to that
// server. The caller must close it.
type Plan struct {
	*connection
	Pending
	// hasRestarted is set if Valkey has restarted since the previous run of setup, or if there was
	// no previous run.
	hasRestarted bool
	// isSaved is set if all changes from an earlier run of setup have survived a Valkey restart.
	isSaved       bool
	user          User
	state         info
	currentConfig map[string]string
	// users holds the output of ACL LIST, one line per user.
	users  []string
	wanted []setting
}

// IsUsed reports whether Valkey stores keys, or has had a key accessed since it started.
func (p *Plan) IsUsed() bool { return p.state.isUsed() }

// Close closes the administrator's connection.
func (p *Plan) Close() { p.client.Close() }

// Inspect plans the changes to Valkey without making any. It returns an error if the changes could
// harm the server or its other clients. earlier describes the unsaved changes of a previous run of
// setup, if any.
func Inspect(ctx context.Context, at Address, admin, user User, earlier Pending) (*Plan, error) {
	c, err := at.connect(ctx, admin.Name, admin.Password)
	if isReplyError(err) {
		return nil, fmt.Errorf("cannot log in to Valkey at %s as %s: %w%s", at.URL.Host, admin.Name, err, diagnose.PasswordHint(admin.Password))
	} else if err != nil {
		return nil, err
	}
	p := &Plan{connection: c, user: user, Pending: earlier}
	if err = p.read(ctx); isReplyError(err) {
		err = fmt.Errorf("the Valkey user %s is not allowed to run ACL and CONFIG commands, as is common with hosted Valkey; "+
			"configure the server manually: %s", admin.Name, manualSetupHint)
	} else if err == nil {
		err = p.check()
	}
	if err != nil {
		p.Close()
		return nil, err
	}
	p.hasRestarted = p.RunID != p.state["run_id"]
	if p.hasRestarted {
		p.RunID = p.state["run_id"]
		p.Changed = slices.DeleteFunc(p.Changed, p.survivesRestart)
		p.KeepsUser = p.HasUser
	}
	p.chooseSettings()
	p.isSaved = p.hasRestarted && p.HasUser && len(p.Changed) == 0
	return p, nil
}

// survivesRestart reports whether the named setting will survive the next restart, judging by the
// readable configuration files. The live value proves nothing, because an operator may have set it
// again by hand after the last restart.
func (p *Plan) survivesRestart(name string) bool {
	d := readConf(p.state["config_file"]).atNextStart(setting{name: name}, "")
	return d.file == "" || d.isSafe()
}

var supportedVersion = regexp.MustCompile(`^([89]|[1-9][0-9])\.`)

func (p *Plan) read(ctx context.Context) (err error) {
	if p.state, err = p.info(ctx); err != nil {
		return err
	}
	if !supportedVersion.MatchString(p.state["valkey_version"]) {
		return fmt.Errorf("the server at %s is not Valkey 8.0 or later", p.URL.Host)
	}
	isAlone := p.state["role"] == "master" && p.state["cluster_enabled"] == "0" && p.state["connected_slaves"] == "0"
	if !isAlone {
		return fmt.Errorf("the Valkey server at %s uses replication or cluster mode, but setup can configure only a standalone server; "+
			"configure each node manually: %s", p.URL.Host, manualSetupHint)
	}
	users, err := p.call(ctx, "ACL", "LIST")
	if err != nil {
		return err
	}
	p.users, _ = users.AsStrSlice()
	settings, err := p.call(ctx, "CONFIG", "GET", "append*", "maxmemory*", "aclfile", "requirepass")
	p.currentConfig, _ = settings.AsStrMap()
	return err
}

// rulesOf returns the named user's line from ACL LIST, or "" if the user doesn't exist.
func (p *Plan) rulesOf(name string) string {
	for _, line := range p.users {
		if strings.HasPrefix(line, "user "+name+" ") {
			return line
		}
	}
	return ""
}

var unrestricted = regexp.MustCompile(` ~\* .*\+@all$`)

func (p *Plan) check() error {
	evicts := p.currentConfig["maxmemory"] != "0" && p.currentConfig["maxmemory-policy"] != "noeviction"
	replayWouldDrop := p.currentConfig["appendonly"] == "no" && !unrestricted.MatchString(p.rulesOf("default"))
	switch {
	case p.rulesOf(p.user.Name) != "" && !p.HasUser:
		return ErrUserExists
	case evicts && p.state.isUsed():
		return fmt.Errorf("another program uses Valkey at %s as a cache, with maxmemory-policy %s. "+
			"Leases require noeviction, which would make that cache refuse writes when it is full. "+
			"Use a separate Valkey for the sidecars, or set noeviction yourself", p.URL.Host, p.currentConfig["maxmemory-policy"])
	case replayWouldDrop && p.state.isUsed():
		return fmt.Errorf("another program uses Valkey at %s, and the user \"default\" has restricted permissions. Leases require an "+
			"append-only file, which Valkey replays as that user, so a restart would drop data; see docs/setup.md#valkeys-requirements", p.URL.Host)
	case p.state["config_file"] == "":
		return errors.New("the Valkey server was started without a configuration file, so it would lose the changes on restart; " +
			"start it with a configuration file")
	}
	return nil
}

func (p *Plan) chooseSettings() {
	sync := "always"
	// If the append-only file is already on with appendfsync everysec, treat that as the operator's
	// choice and leave it. Sidecars accept everysec.
	if p.currentConfig["appendonly"] == "yes" && p.currentConfig["appendfsync"] == "everysec" {
		sync = "everysec"
	}
	p.wanted = []setting{{"appendfsync", sync}, {"appendonly", "yes"}, {"maxmemory-policy", "noeviction"}}
	if p.currentConfig["maxmemory"] == "0" && !p.state.isUsed() {
		p.wanted = append(p.wanted, setting{"maxmemory", "400mb"})
	} else if slices.Contains(p.Changed, "maxmemory") {
		p.wanted = append(p.wanted, setting{"maxmemory", p.currentConfig["maxmemory"]})
	}
	for _, s := range p.wanted {
		if p.currentConfig[s.name] != s.value && !slices.Contains(p.Changed, s.name) {
			p.Changed = append(p.Changed, s.name)
		}
	}
}

// Apply changes Valkey's settings, creates the sidecars' user, and saves both. If a change fails,
// it restores the previous settings. It returns the changes that it couldn't save.
func (p *Plan) Apply(ctx context.Context, log change.Log) ([]Unsaved, error) {
	if p.isSaved {
		log.Printf("unchanged")
		return nil, nil
	}
	if err := p.change(ctx, log); err != nil {
		for _, s := range p.wanted {
			if old := p.currentConfig[s.name]; old != s.value {
				restore := func() error { return p.run(context.WithoutCancel(ctx), "CONFIG", "SET", s.name, old) }
				_ = log.Apply(restore, "restored %s to %s", s.name, old) // report the original error instead
			}
		}
		return nil, err
	}
	return p.save(ctx, log), nil
}

func (p *Plan) change(ctx context.Context, log change.Log) error {
	for _, s := range p.wanted {
		if p.currentConfig[s.name] == s.value {
			continue
		}
		set := func() error { return p.run(ctx, "CONFIG", "SET", s.name, s.value) }
		if err := log.Apply(set, "set %s to %s; it was %s", s.name, s.value, p.currentConfig[s.name]); err != nil {
			return fmt.Errorf("cannot set %s to %s in Valkey: %w; see Valkey's log for the reason", s.name, s.value, err)
		}
	}
	if slices.Contains(p.Changed, "appendonly") {
		if err := log.Do(func() error { return p.awaitAOF(ctx, log) }); err != nil {
			return err
		}
	}
	if p.HasUser {
		return nil
	}
	create := func() error {
		return p.run(ctx, append([]string{"ACL", "SETUSER"}, strings.Fields(p.user.line())[1:]...)...)
	}
	if err := log.Apply(create, "created the user %s", p.user.Name); err != nil {
		return fmt.Errorf("cannot create the user %s in Valkey: %w", p.user.Name, err)
	}
	return nil
}

const aofTimeout = 30 * time.Minute

// awaitAOF waits until Valkey has finished writing its initial append-only file. It polls INFO,
// which is the only place where Valkey reports this. If ctx is cancelled, the next poll fails and
// ends the wait.
func (p *Plan) awaitAOF(ctx context.Context, log change.Log) error {
	defer log.ReportWait("Valkey to write its append-only file")()
	for end := time.Now().Add(aofTimeout); time.Now().Before(end); time.Sleep(50 * time.Millisecond) {
		state, err := p.info(ctx)
		switch {
		case err != nil:
			return err
		case state["aof_rewrite_in_progress"] == "1":
		case state["aof_last_bgrewrite_status"] != "ok" && state["aof_rewrites"] != p.state["aof_rewrites"]:
			return errors.New("writing Valkey's append-only file failed; see Valkey's log for the reason")
		case state["aof_rewrite_scheduled"] == "0":
			return nil
		}
	}
	return errors.New("timed out after 30 minutes waiting for Valkey to write its append-only file")
}
