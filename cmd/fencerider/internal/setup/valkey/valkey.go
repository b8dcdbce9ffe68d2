// Package valkey gives a single Valkey durable settings and the sidecars' user. [Inspect] only reads.
//
// Other programs may use the server, and it must start again:
//
//	change            risk                                       what the package does
//	noeviction        a cache refuses writes once it is full     refuses a used server that evicts
//	maxmemory         other programs reach the limit             limits only an unused server
//	appendonly        the replay drops what default may not do   refuses a used server with a restricted default
//	appendonly        a start before the file exists is empty    saves the setting when the file is complete
//	CONFIG REWRITE    users and modules are declared twice       see [Plan.rewriteRisk]
//
// The changes are saved with ACL SAVE and CONFIG REWRITE. The second command runs only for a server without modules that has
// one of these:
//
//   - An ACL file.
//   - A main file that the setup can read, and that declares each user.
//   - No other user than default, as requirepass gives it. If the setup can read the file, it must have no include. Without a
//     password it must be readable.
//
// Otherwise the setup prints the lines that the files lack. So it does if Valkey cannot write a file, or if an included file
// would turn the durable settings off again. Each repetition prints them and fails, until it finds them in the file, or they
// have outlasted a restart.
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

// User is a login.
type User struct{ Name, Password string }

// ACLFile returns the shipped ACL file for the sidecars' user.
func (u User) ACLFile() string {
	return strings.NewReplacer("@PASSWORD_SHA256@", hashOf(u.Password), "user fencerider", "user "+u.Name).Replace(shipped.Users)
}

// line returns the user's line of the ACL file.
func (u User) line() string {
	_, line, _ := strings.Cut(strings.TrimSpace(u.ACLFile()), "\n")
	return line
}

func hashOf(password string) string { return fmt.Sprintf("%x", sha256.Sum256([]byte(password))) }

// ErrUserExists says that the server has the sidecars' user.
var ErrUserExists = errors.New("the user exists")

type setting struct{ name, value string }

// Pending is what a setup has begun to change, and Valkey may forget.
type Pending struct {
	// RunID changes with each start of Valkey.
	RunID string `json:"run_id"`
	// Changed has the names of the settings.
	Changed []string `json:"changed"`
	// KeepsUser is set once the sidecars' user has outlasted a restart.
	KeepsUser bool `json:"keeps_user,omitempty"`
	// HasUser is set if Valkey accepts the sidecars' user.
	HasUser bool `json:"-"`
}

// Plan has the changes of a server. Close it when done.
type Plan struct {
	*connection
	Pending
	// hasRestarted is false if an earlier setup has met the same run of Valkey.
	hasRestarted bool
	// isSaved is set if the changes of an earlier setup have outlasted a restart.
	isSaved       bool
	user          User
	state         info
	currentConfig map[string]string
	// users has the lines of ACL LIST.
	users  []string
	wanted []setting
}

// IsUsed reports whether a program has used the server.
func (p *Plan) IsUsed() bool { return p.state.isUsed() }

// Close closes the administrator's connection.
func (p *Plan) Close() { p.client.Close() }

// Inspect plans the changes, and refuses a server that they would harm. earlier is zero for a first setup.
func Inspect(ctx context.Context, at Address, admin, user User, earlier Pending) (*Plan, error) {
	c, err := at.connect(ctx, admin.Name, admin.Password)
	if isReplyError(err) {
		return nil, fmt.Errorf("cannot log in to Valkey at %s as %s: %w%s", at.URL.Host, admin.Name, err, diagnose.PasswordHint(admin.Password))
	} else if err != nil {
		return nil, err
	}
	p := &Plan{connection: c, user: user, Pending: earlier}
	if err = p.read(ctx); isReplyError(err) {
		err = fmt.Errorf("%s may not use ACL and CONFIG at Valkey, as at most providers; %s", admin.Name, manualSetupHint)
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

// survivesRestart reports whether no readable file undoes a setting. After a restart, somebody may have set it again by hand.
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
		return fmt.Errorf("the Valkey at %s is one of several nodes, and each needs the user and the settings; %s", p.URL.Host, manualSetupHint)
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

// rulesOf returns a user's line of ACL LIST, or nothing.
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
		return fmt.Errorf("another program uses Valkey at %s as a cache, with maxmemory-policy %s. Leases need noeviction, under which a full "+
			"cache refuses writes. Give the sidecars a Valkey of their own, or set noeviction yourself", p.URL.Host, p.currentConfig["maxmemory-policy"])
	case replayWouldDrop && p.state.isUsed():
		return fmt.Errorf("another program uses Valkey at %s, whose user default lacks permissions. Leases need an append-only file, which "+
			"Valkey replays as that user, so a restart would drop data; see docs/production.md#valkey", p.URL.Host)
	case p.state["config_file"] == "":
		return errors.New("without a configuration file, Valkey would forget the setup at its restart")
	}
	return nil
}

func (p *Plan) chooseSettings() {
	sync := "always"
	// Whoever has turned the append-only file on has chosen everysec, which sidecars accept.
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

// Apply makes the changes, and takes them back after a failure. It returns the changes that it could not save.
func (p *Plan) Apply(ctx context.Context, log change.Log) ([]Unsaved, error) {
	if p.isSaved {
		log.Printf("unchanged")
		return nil, nil
	}
	if err := p.change(ctx, log); err != nil {
		for _, s := range p.wanted {
			if old := p.currentConfig[s.name]; old != s.value {
				restore := func() error { return p.run(context.WithoutCancel(ctx), "CONFIG", "SET", s.name, old) }
				_ = log.Apply(restore, "%s is %s again", s.name, old) // the first error is the cause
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
			return fmt.Errorf("cannot set %s to %s at Valkey: %w; its log has the reason", s.name, s.value, err)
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
		return fmt.Errorf("cannot create the user %s at Valkey: %w", p.user.Name, err)
	}
	return nil
}

const aofTimeout = 30 * time.Minute

// awaitAOF waits until the first append-only file has all data. Valkey reports that only in INFO, so it polls. An
// interruption fails its next request.
func (p *Plan) awaitAOF(ctx context.Context, log change.Log) error {
	defer log.ReportWait("the append-only file")()
	for end := time.Now().Add(aofTimeout); time.Now().Before(end); time.Sleep(50 * time.Millisecond) {
		state, err := p.info(ctx)
		switch {
		case err != nil:
			return err
		case state["aof_rewrite_in_progress"] == "1":
		case state["aof_last_bgrewrite_status"] != "ok" && state["aof_rewrites"] != p.state["aof_rewrites"]:
			return errors.New("the append-only file of Valkey cannot be written; its log has the reason")
		case state["aof_rewrite_scheduled"] == "0":
			return nil
		}
	}
	return errors.New("the append-only file of Valkey is not complete after 30 minutes")
}
