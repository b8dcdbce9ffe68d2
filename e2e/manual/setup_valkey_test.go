package manual

import (
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

const emptyModule = `
int ValkeyModule_OnLoad(void **context) {
	void (*name)(void *, const char *, int, int);
	((int (*)(const char *, void *))context[0])("ValkeyModule_SetModuleAttribs", &name);
	name(context, "empty", 1, 1);
	return 0;
}`

func appendTo(t *testing.T, path, lines string) {
	t.Helper()
	old, _ := os.ReadFile(path)
	harness.MustWrite(t, path, string(old)+lines+"\n")
}

func TestValkeyStartsAgainAfterTheSetup(t *testing.T) {
	t.Parallel()
	leasetest.RequireTool(t, "cc", "--version")
	module := filepath.Join(t.TempDir(), "empty.so")
	compile := exec.Command("cc", "-shared", "-fPIC", "-xc", "-o", module, "-")
	compile.Stdin = strings.NewReader(emptyModule)
	harness.MustRun(t, compile)
	const other, admin = "user shop on >shop ~shop:* +get", "user default on >secret ~* &* +@all"

	for name, c := range map[string]struct {
		main, second, arguments string
		isRewritten, isSaved    bool
	}{
		"requirepass alone":                   {isSaved: true},
		"no password":                         {main: `requirepass ""`, isSaved: true},
		"users in an ACL file":                {main: "aclfile SECOND", second: admin + "\n" + other, isSaved: true},
		"users that Valkey has written":       {main: other, isRewritten: true, isSaved: true},
		"users in the main file":              {main: admin + "\n" + other, isSaved: true},
		"a user with capitals and quotes":     {main: `USER "shop" on >shop`, isSaved: true},
		"default behind a quoted include":     {main: `"include" SECOND`, second: admin},
		"a user in an included file":          {main: "include SECOND", second: other},
		"default in an included file":         {main: "include SECOND", second: admin},
		"a user on the command line":          {arguments: "--" + other},
		"default on the command line":         {main: `requirepass ""`, arguments: "--" + admin},
		"a module in an included file":        {main: "include SECOND", second: "loadmodule " + module},
		"an ACL file, and a module in a flag": {second: admin, arguments: "--aclfile SECOND --loadmodule " + module},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s, valkey := emptySite(t, "secret")
			conf, paths := valkey.dir+"/valkey.conf", strings.NewReplacer("SECOND", valkey.dir+"/second")
			appendTo(t, conf, paths.Replace(c.main))
			appendTo(t, valkey.dir+"/second", c.second)
			valkey.restartWith(strings.Fields(paths.Replace(c.arguments))...)
			if name == "no password" {
				s.write("valkey-admin", "")
			}
			if c.isRewritten {
				s.runValkeyCommand(valkey, "config rewrite")
			}
			s.runValkeyCommand(valkey, "set theirs 1")
			before := s.read(conf)

			if c.isSaved {
				s.setUpWithoutRabbitMQ("").expectSlowExit(0, " 0 failed")
			} else {
				s.setUpWithoutRabbitMQ("--dry-run").expectSlowExit(0, "a real run would ask you to add lines to "+conf)
				output := s.setUpWithoutRabbitMQ("").expectSlowExit(1, " 0 failed", conf+" was not updated")
				require.Equal(t, before, s.read(conf))
				repeated := s.setUpWithoutRabbitMQ("").expectSlowExit(1, conf+" was not updated", "first run `CONFIG SET appendonly yes`")
				require.Equal(t, linesToAdd(output), linesToAdd(repeated))
				appendTo(t, conf, linesToAdd(output))
				s.setUpWithoutRabbitMQ("").expectSlowExit(0)
			}
			valkey.kill()
			valkey.start()

			s.start(asOperator+"fencerider doctor").expectSlowExit(0, " 0 failed")
			assert.Regexp(t, `(?m)^1$`, s.runValkeyCommand(valkey, "get theirs"))
		})
	}
}

func TestSetupFindsAnIncludeThatOverridesItsSettings(t *testing.T) {
	t.Parallel()
	for main, isOverridden := range map[string]bool{
		"appendonly no\ninclude SECOND": true, "include SECOND\nappendonly no": false, "include SECOND": false,
	} {
		t.Run(main, func(t *testing.T) {
			t.Parallel()
			s, valkey := emptySite(t, "secret")
			second := valkey.dir + "/second"
			appendTo(t, valkey.dir+"/users", "user default on >secret ~* &* +@all")
			appendTo(t, second, "appendonly no")
			appendTo(t, valkey.dir+"/valkey.conf", "aclfile "+strconv.Quote(valkey.dir+"/users")+"\n"+strings.Replace(main, "SECOND", second, 1))
			valkey.restartWith()

			if isOverridden {
				s.setUpWithoutRabbitMQ("--dry-run").expectSlowExit(0, "a real run would ask you to add lines to "+second)
				s.setUpWithoutRabbitMQ("").expectSlowExit(1, second+" was not updated")
				valkey.restartWith()
				s.runValkeyCommand(valkey, "config set appendonly yes")
				appendTo(t, second, linesToAdd(s.setUpWithoutRabbitMQ("").expectSlowExit(1, second+" was not updated")))
			}
			s.setUpWithoutRabbitMQ("").expectSlowExit(0)

			valkey.restartWith()
			assert.Equal(t, "appendonly\nyes\n", s.runValkeyCommand(valkey, "config get appendonly"))
		})
	}
}

func TestValkeyStartsAgainAfterASetupThatCannotReadItsFiles(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct{ password, included string }{
		"another team's user": {"secret", "user first on >first ~{fencerider* +get"},
		"no password":         {"", "user default on nopass ~* &* +@all"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s, valkey := emptySite(t, "secret")
			appendTo(t, valkey.dir+"/second", c.included)
			appendTo(t, valkey.dir+"/valkey.conf", "requirepass "+strconv.Quote(c.password)+"\ninclude "+valkey.dir+"/second")
			valkey.restartWith()
			s.write("valkey-admin", c.password)
			setUp := func() *script { return s.setUpWithoutTheFilesOf(valkey) }

			appendTo(t, valkey.dir+"/second", linesToAdd(setUp().expectSlowExit(1, "valkey.conf was not updated")))
			setUp().expectSlowExit(1)
			valkey.restartWith()

			setUp().expectSlowExit(0, " 0 failed")
		})
	}
}

// setUpWithoutTheFilesOf runs the setup as a user does who cannot read Valkey's files.
func (s *site) setUpWithoutTheFilesOf(valkey *valkeyServer) *script {
	s.write("bin/hiding", "#!/bin/sh\nmount -t tmpfs none "+valkey.dir+"\nexec \"$@\"")
	return s.start("chmod +x bin/hiding; unshare -m hiding " + s.commandWithoutRabbitMQ())
}

// Debian's package starts Valkey without a password, and hides its file.
func TestDebiansValkeyIsSavedAfterTheStepOfProduction(t *testing.T) {
	t.Parallel()
	s, valkey := emptySite(t, "")
	step := regexp.MustCompile("`(CONFIG SET requirepass) PASSWORD`").FindStringSubmatch(s.read("docs/production.md"))
	require.NotNil(t, step)

	s.runValkeyCommand(valkey, step[1]+" chosen")
	s.write("valkey-admin", "chosen")
	s.setUpWithoutTheFilesOf(valkey).expectSlowExit(0, " 0 failed")

	valkey.restartWith()
	s.start(asOperator+"fencerider doctor").expectSlowExit(0, " 0 failed")
}

func TestRepeatedSetupListsRemainingStepsForAnUnreadableFile(t *testing.T) {
	t.Parallel()
	s, valkey := emptySite(t, "")
	const left = "If you have added them, restart Valkey or delete "
	first := s.setUpWithoutTheFilesOf(valkey).expectSlowExit(1, "valkey-unsaved: created")
	assert.NotContains(t, first, left)
	settings, user, _ := strings.Cut(linesToAdd(first), "\nuser ")

	appendTo(t, valkey.dir+"/valkey.conf", "user "+user)
	s.setUpWithoutTheFilesOf(valkey).expectSlowExit(1, left+s.dir+"/fencerider/valkey-unsaved")

	// Valkey would not start with a second line for the user.
	valkey.restartWith()
	for range 2 {
		assert.NotContains(t, linesToAdd(s.setUpWithoutTheFilesOf(valkey).expectSlowExit(1)), "user ")
	}

	appendTo(t, valkey.dir+"/valkey.conf", settings)
	valkey.restartWith()
	s.setUpWithoutTheFilesOf(valkey).expectSlowExit(0, "valkey-unsaved: removed")
}

func TestSetupPrintsOnlyTheLinesThatValkeysFileLacks(t *testing.T) {
	t.Parallel()
	s, valkey := emptySite(t, "secret")
	valkey.restartWith("--user", "shop")
	settings, user, _ := strings.Cut(linesToAdd(s.setUpWithoutRabbitMQ("").expectSlowExit(1)), "\nuser ")

	appendTo(t, valkey.dir+"/valkey.conf", settings)
	repeated := s.setUpWithoutRabbitMQ("").expectSlowExit(1)

	assert.Equal(t, "user "+user, linesToAdd(repeated))
	assert.NotContains(t, repeated, "restart Valkey")
}

func TestLinesThatAreAddedAfterARestartOfValkeyCostNoData(t *testing.T) {
	t.Parallel()
	s, valkey := emptySite(t, "secret")
	valkey.restartWith("--user", "shop")
	output := s.setUpWithoutRabbitMQ("").expectSlowExit(1, "first run `CONFIG SET appendonly yes`")
	signs := regexp.MustCompile(`aof_\w+:\w+`).FindAllString(output, -1)
	require.Len(t, signs, 3)
	valkey.restartWith()
	s.runValkeyCommand(valkey, "set later 1")

	s.runValkeyCommand(valkey, "config set appendonly yes")
	leasetest.Eventually(t, "the append-only file is complete", func() bool {
		info := s.runValkeyCommand(valkey, "info")
		return !slices.ContainsFunc(signs, func(sign string) bool { return !strings.Contains(info, sign) })
	})
	appendTo(t, valkey.dir+"/valkey.conf", linesToAdd(output))
	valkey.restartWith()

	assert.Equal(t, "1\n", s.runValkeyCommand(valkey, "get later"))
}

func linesToAdd(output string) string {
	return regexp.MustCompile(`(?s)Add these lines to that file:\n\n(.*?)\n\n`).FindStringSubmatch(output)[1]
}

func TestSetupPrintsTheLinesThatValkeyCannotWrite(t *testing.T) {
	t.Parallel()
	s, valkey := emptySite(t, "secret")
	folder := filepath.Join(t.TempDir(), "acl")
	require.NoError(t, os.Mkdir(folder, 0o700))
	appendTo(t, folder+"/users", "user default on >secret ~* &* +@all")
	valkey.restartWith("--aclfile", folder+"/users")
	require.NoError(t, os.Rename(folder, folder+"-away"))

	output := s.setUpWithoutRabbitMQ("").expectSlowExit(1, folder+"/users was not updated, because Valkey cannot write to the file")

	require.NoError(t, os.Rename(folder+"-away", folder))
	appendTo(t, folder+"/users", linesToAdd(output))
	valkey.restartWith()
	s.setUpWithoutRabbitMQ("").expectSlowExit(0, "Valkey: unchanged", " 0 failed")
}

func TestSetupDoesNotTreatAnUnreadableMarkerAsASavedValkey(t *testing.T) {
	t.Parallel()
	s, valkey := emptySite(t, "secret")
	valkey.restartWith("--user", "shop")
	s.setUpWithoutRabbitMQ("").expectSlowExit(1, "Add these lines")
	s.start("rm fencerider/valkey-unsaved; mkdir fencerider/valkey-unsaved").expectExit(0)

	s.setUpWithoutRabbitMQ("").expectSlowExit(2, "cannot read", "valkey-unsaved")
}

func TestSetupRefusesAValkeyThatItWouldHarm(t *testing.T) {
	t.Parallel()
	const cache = "config set maxmemory 20mb maxmemory-policy allkeys-lru"
	for name, c := range map[string]struct {
		commands []string
		cause    string
	}{
		"a cache":                 {[]string{cache, "set page 1"}, "as a cache, with maxmemory-policy allkeys-lru"},
		"a cache that is empty":   {[]string{cache, "get page"}, "as a cache"},
		"a restricted default":    {[]string{"acl setuser default -incr", "set page 1"}, "a restart would drop data"},
		"a provider's, no CONFIG": {[]string{"acl setuser default -config"}, "docs/setup.md#by-hand"},
		"a replica":               {[]string{"replicaof " + strings.Replace(harness.FreeAddr(t), ":", " ", 1)}, "uses replication or cluster mode"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s, valkey := emptySite(t, "secret")
			for _, command := range c.commands {
				s.runValkeyCommand(valkey, command)
			}
			state := func() string {
				settings := s.runValkeyCommand(valkey, "info | grep -E '^(maxmemory(_policy)?|aof_enabled):'")
				return settings + s.runValkeyCommand(valkey, "acl list") + s.read(valkey.dir+"/valkey.conf")
			}
			before := state()

			s.setUpWithoutRabbitMQ("").expectSlowExit(2, c.cause, "nothing was changed")

			assert.Equal(t, before, state())
			assert.NoDirExists(t, s.dir+"/fencerider")
			s.Direct(http.MethodPut, "", "", http.StatusCreated) // the database has not existed
		})
	}
}

func TestSetupAcceptsAnUnusedValkeyThatWouldEvict(t *testing.T) {
	t.Parallel()
	s, valkey := emptySite(t, "secret")
	valkey.restartWith("--maxmemory", "1gb", "--maxmemory-policy", "volatile-lru")

	s.setUpWithoutRabbitMQ("").expectSlowExit(0, "set maxmemory-policy to noeviction", " 0 failed")

	assert.Equal(t, "maxmemory\n1073741824\n", s.runValkeyCommand(valkey, "config get maxmemory"))
}

func TestSetupWaitsForTheAppendOnlyFileOrRevertsItsSettings(t *testing.T) {
	t.Parallel()
	s, valkey := emptySite(t, "secret")
	s.runValkeyCommand(valkey, "set theirs 1")
	// Valkey pauses after each key, so that its first append-only file takes as long as the test needs.
	s.runValkeyCommand(valkey, "config set rdb-key-save-delay 600000000")
	before := s.read(valkey.dir + "/valkey.conf")

	setup := s.setUpWithoutRabbitMQ("")
	setup.waitForOutput("waiting for Valkey to write its append-only file")
	require.Equal(t, before, s.read(valkey.dir+"/valkey.conf"), "a restart would find no data")
	s.start(fmt.Sprintf("kill -9 $(cat /proc/%[1]d/task/%[1]d/children)", valkey.process.Process.Pid)).expectExit(0)

	setup.expectSlowExit(1, "writing Valkey's append-only file failed")
	assert.Equal(t, "appendonly\nno\n", s.runValkeyCommand(valkey, "config get appendonly"))
	assert.Equal(t, "appendfsync\neverysec\n", s.runValkeyCommand(valkey, "config get appendfsync"))
	assert.NotContains(t, s.runValkeyCommand(valkey, "acl users"), s.user)

	s.runValkeyCommand(valkey, "config set rdb-key-save-delay 0")
	s.setUpWithoutRabbitMQ("").expectSlowExit(0, " 0 failed")
}

func TestCtrlCEndsTheWaitForAValkeyThatDoesNotStart(t *testing.T) {
	t.Parallel()
	s, _ := emptySite(t, "secret")
	setup := s.setUpWithoutRabbitMQ("--start-valkey true --valkey " + harness.FreeAddr(t))
	setup.waitForOutput("waiting for Valkey")

	require.NoError(t, syscall.Kill(-setup.cmd.Process.Pid, syscall.SIGINT))

	setup.expectExit(1, "setup: interrupted")
	s.Direct(http.MethodPut, "", "", http.StatusCreated) // no later step has created the database
}
