package manual

import (
	"encoding/base64"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// emptySite has a Valkey with its defaults, and no database.
func emptySite(t *testing.T, valkeyPassword string) (*site, *valkeyServer) {
	t.Helper()
	s := newSite(newTerminalOf(t, worldWithoutDatabase(t), harness.Binary(t, "plain"), "."), ".")
	valkey := emptyValkey(t, strconv.Quote(valkeyPassword))
	s.useServers(valkey)
	s.write("valkey-admin", valkeyPassword)
	return s, valkey
}

func (s *site) setUp(options string) *script {
	return s.start(s.setupCommand() + passwordFiles + " " + options)
}

func (s *site) runValkeyCommand(v *valkeyServer, command string) string {
	_, port, _ := net.SplitHostPort(v.address)
	return s.start(`REDISCLI_AUTH=$(cat valkey-admin) valkey-cli -e -p ` + port + " " + command).expectSlowExit(0)
}

func (s *site) checksums() string {
	return s.start("find fencerider -type f | sort | xargs sha256sum").expectSlowExit(0, "valkey-password")
}

func (s *site) createCouchAdmin(password string) (name string) {
	name = s.user + "-admin"
	node := harness.World{T: s.T, Couch: s.Couch, DB: "_node"}
	node.Direct(http.MethodPut, "/_local/_config/admins/"+name, strconv.Quote(password), http.StatusOK)
	s.T.Cleanup(func() {
		_, _ = node.Do(node.CouchURLWithoutAuth(), http.MethodDelete, "/_local/_config/admins/"+name, "")
	})
	s.write("couchdb-admin", password+"\r\n")
	return name
}

func TestSetupTakesOddPasswordsAndShowsNoSecret(t *testing.T) {
	t.Parallel()
	leasetest.RequireTool(t, "strace", "-V")
	const word = "unmistakable"
	const odd = `-` + word + ` "a" 'b' \n $(c) #d:e@f/%41&ü*\`
	const directory = `a b's "$c"`
	s, valkey := emptySite(t, odd)
	admin := s.createCouchAdmin(odd)
	s.env = append(s.env, "odd_directory="+directory)
	setup := strings.Replace(s.setupCommand(), "~/fencerider", `"$odd_directory"`, 1) + passwordFiles

	// The trace has the arguments and the environment of each process.
	output := s.start("umask 000; mkdir tmp; TMPDIR=~/tmp strace -f --seccomp-bpf -v -s 99999 -e trace=execve -o trace "+
		setup+" --couchdb "+admin+"@"+s.Couch.Host+"; rmdir tmp").expectSlowExit(0, " 0 failed")

	shown := output + s.read(s.dir+"/trace")
	require.Positive(t, strings.Count(shown, "add_user"), "the trace lacks the children of the setup")
	secrets := map[string]string{
		"an administrator's password": word,
		"the login at CouchDB":        base64.StdEncoding.EncodeToString([]byte(admin + ":" + odd)),
	}
	for _, file := range []string{"valkey-password", "couchdb-password", "amqp-password", "worker-password", "pepper", "operator.env"} {
		secrets[file] = strings.TrimSpace(strings.TrimPrefix(s.read(s.dir+"/"+directory+"/"+file), "FENCERIDER_API_KEY="))
	}
	for name, secret := range secrets {
		assert.Zero(t, strings.Count(shown, secret), "%s is shown", name)
	}
	assert.Empty(t, s.start(`find "$odd_directory" -perm /077 ! -name policy.yaml; ! grep -r `+word+` "$odd_directory"`).expectSlowExit(0))

	s.start(`. "$odd_directory/operator.sh"; fencerider doctor`).expectSlowExit(0, " 0 failed")
	valkey.restartWith()
	assert.Contains(t, s.runValkeyCommand(valkey, "acl users"), s.user)
	assert.Contains(t, s.runValkeyCommand(valkey, "config get appendonly"), "yes")
}

func TestSetupChecksItsInputBeforeTheFirstChange(t *testing.T) {
	t.Parallel()
	s, valkey := emptySite(t, "secret")
	// Otherwise another test could set the first deployment up between the dry run and the real one.
	s.createCouchUser(s.user+"-first", `["fencerider"]`)
	s.write("wrong", "hidden-word")
	s.write("spaced", "secret \n")
	s.write("empty", "")
	state := func() string {
		return s.runValkeyCommand(valkey, "acl list") + s.runValkeyCommand(valkey, "config get appendonly") + s.read(valkey.dir+"/valkey.conf")
	}
	before, closed := state(), harness.FreeAddr(t)

	for _, c := range []struct{ options, cause string }{
		{"--databse a", "unknown flag --databse"},
		{"--password=hidden-word", "unknown flag --password"},
		{"--policy", "--policy requires a value"},
		{"--database a b", "repeat a flag"},
		{"--database Orders", "--database takes"},
		{"--queue 'a|b'", "for a pattern, use --queues"},
		{"--exchanges 'a('", "a regular expression"},
		{`--queues 'shop\orders'`, "a regular expression"},
		{"--epoch 8192", "0 to 8191"},
		{"--couchdb http://admin:hidden-word@" + closed, "without a password"},
		{"--valkey valkey://" + closed + "?master_set=leases", "For Sentinel"},
		{"--valkey valkeys://" + valkey.address + " --set FENCERIDER_VALKEY_URL=valkey://" + s.user + "@" + valkey.address, "uses TLS, but"},
		{"--couchdb https://" + s.Couch.Host, "does not speak TLS"},
		{"--rabbitmq-management-url http://admin:hidden-word@" + closed, "must not contain a password"},
		{"--rabbitmq-management-url http://admin@" + closed, "--rabbitmqctl and --rabbitmq-management-url cannot be used together"},
		{"-phidden-word", "two dashes"},
		{"--set FENCERIDER_WORKER_PASSWORD=hidden-word", "FENCERIDER_WORKER_PASSWORD_FILE"},
		{"--set FENCERIDER_JOB_TIMEOUT=soon", "FENCERIDER_JOB_TIMEOUT"},
		{"--set FENCERIDER_SOCKET_DIR=$HOME/" + strings.Repeat("a", 90), "87 bytes"},
		{"--policy missing.yaml", "the policy missing.yaml"},
		{"--valkey-password-file missing", "cannot read the password file"},
		{"--valkey-password-file spaced", "WRONGPASS; the password begins or ends with whitespace"},
		{"--valkey-password-file empty", "the password is empty"},
		{"--couchdb-password-file empty --couchdb " + s.user + "-nobody@" + s.Couch.Host, "the password is empty"},
		{"--valkey-password-file wrong", "WRONGPASS"},
		{"--valkey " + closed, "Valkey at " + closed + ": connection refused"},
		{"--couchdb " + closed, "CouchDB at " + closed + ": connection refused"},
		{"--rabbitmq " + closed, "RabbitMQ at " + closed + ": connection refused"},
		{"--couchdb-password-file wrong --couchdb " + s.user + "-nobody@" + s.Couch.Host, "returned HTTP 401"},
		{"--rabbitmq " + s.Couch.Host, "cannot reach RabbitMQ"},
		{"--rabbitmqctl false", "can connect to a running RabbitMQ"},
		{"--rabbitmq " + s.AMQP.Host + "/missing", "no virtual host missing"},
	} {
		output := s.setUp(c.options).expectSlowExit(2, c.cause, "nothing was changed")

		assert.NotContains(t, output, "hidden-word")
		require.NoDirExists(t, s.dir+"/fencerider", c.options)
	}
	s.start(s.setupCommand()).expectSlowExit(2, "without a terminal")
	planned := s.setUp("--dry-run").expectSlowExit(0, "nothing was changed")

	require.NoDirExists(t, s.dir+"/fencerider")
	assert.Equal(t, before, state())
	s.Direct(http.MethodGet, "", "", http.StatusNotFound)
	assert.NotContains(t, s.start(s.rabbitmqctl+" list_users").expectSlowExit(0), s.user)

	made := s.setUp("").expectSlowExit(0)

	changes := func(prefix, output string) []string {
		lines := regexp.MustCompile(`(?m)^setup: .*`).FindAllString(strings.ReplaceAll(output, prefix, "setup"), -1)
		return slices.DeleteFunc(lines, func(line string) bool { return strings.Contains(line, "waiting for") })
	}
	want := changes("setup (dry run)", planned)
	assert.Subset(t, changes("setup", made), want[:len(want)-1], "the dry run has printed a change that is not made")
	assert.Len(t, changes("setup", made), len(want))
}

func TestSetupIsIdempotent(t *testing.T) {
	t.Parallel()
	s, valkey := emptySite(t, "secret")
	s.write("failing", `[ "$1" != add_user ] && exec `+s.rabbitmqctl+` "$@"; echo "Error: $(cat) is too weak" >&2; exit 70`)
	refused := s.setUp("--rabbitmqctl 'sh failing'").expectSlowExit(1, "Error: PASSWORD is too weak", "could not finish setting up RabbitMQ")
	assert.NotContains(t, refused, "can connect to a running RabbitMQ")
	s.write("failing", `case $2 in *set_permissions*) exit 70; esac; exec `+s.rabbitmqctl+` "$@"`)
	s.setUp("--rabbitmqctl 'sh failing'").expectSlowExit(1, "RabbitMQ: user "+s.user+": created", "could not finish setting up RabbitMQ")
	s.setUp("").expectSlowExit(0, " 0 failed")
	s.start("sed -i s/=15m/=2h/ fencerider/fencerider.env; echo '# mine' >>fencerider/policy.yaml").expectExit(0)
	s.runValkeyCommand(valkey, "config set maxmemory 1gb")
	before := s.checksums()

	output := s.setUp("--set FENCERIDER_JOB_TIMEOUT=1h").expectSlowExit(0, "already defines FENCERIDER_JOB_TIMEOUT", "policy.yaml: not overwritten", " 0 failed")

	assert.NotRegexp(t, `(?m)^setup: .* (created|set|added|replaced|may)\b`, output)
	assert.Equal(t, before, s.checksums())
	assert.Contains(t, s.runValkeyCommand(valkey, "config get maxmemory"), "1073741824")

	// Neither another address, nor a second machine, nor a stale file locks the sidecars out.
	s.setUp("--valkey "+harness.FreeAddr(t)).expectSlowExit(2, "FENCERIDER_VALKEY_URL")
	s.start("mv fencerider first").expectExit(0)
	s.setUp("").expectSlowExit(2, "Valkey already has a user")
	for file, server := range map[string]string{"valkey": "Valkey", "couchdb": "CouchDB", "amqp": "RabbitMQ"} {
		s.start("cp -a first fencerider; printf stale >fencerider/" + file + "-password").expectExit(0)
		s.setUp("").expectSlowExit(2, server+" already has a user")
		s.start("rm -r fencerider").expectExit(0)
	}
	s.start("mv first fencerider; . fencerider/operator.sh; fencerider doctor").expectSlowExit(0, " 0 failed")

	s.runValkeyCommand(valkey, "flushall")
	s.setUp("").expectSlowExit(1, "existed before", "fencerider recover")
	assert.Equal(t, "0\n", s.runValkeyCommand(valkey, "dbsize"))
}

func TestSetupTakesCelerysURLAndLeadsTheOperatorToTheDeadLetters(t *testing.T) {
	t.Parallel()
	s, _ := emptySite(t, "secret")
	s.setUp("--rabbitmq amqp://rabbit.internal:5672/%2F --rabbitmqctl false").expectSlowExit(2, "can connect to a running RabbitMQ")

	s.setUp("--rabbitmq amqp://rabbit.internal:5672//").expectSlowExit(0, " 0 failed")

	const otherDeployment = "export RABBITMQCTL=false VHOST=other\n"
	s.start(otherDeployment + asOperator + "/usr/share/fencerider/deploy/rabbitmq/dead-letters.sh count jobs").expectSlowExit(0)
	s.start(otherDeployment+asOperator+"fencerider dead-letters count jobs").expectSlowExit(0, "dead letters: 0")
}

func TestSetupWithoutRabbitMQKeepsTheSettingsOfAValkeyInUse(t *testing.T) {
	t.Parallel()
	s, valkey := emptySite(t, "secret")
	s.write("users.acl", "user default on >secret ~* &* +@all\n")
	valkey.restartWith("--aclfile", s.dir+"/users.acl", "--appendonly", "yes")
	s.runValkeyCommand(valkey, "set theirs 1")

	s.start("/usr/share/fencerider/deploy/setup.sh fencerider --valkey=redis://valkey.internal:6379/0 "+
		"--couchdb http://admin@couchdb.internal:5984/ --database results"+s.ownOptions()+passwordFiles).expectSlowExit(0, " 0 failed")

	valkey.restartWith()
	assert.Contains(t, s.runValkeyCommand(valkey, "acl users"), s.user)
	assert.Equal(t, "appendfsync\neverysec\n", s.runValkeyCommand(valkey, "config get appendfsync"))
	assert.Equal(t, "maxmemory\n0\n", s.runValkeyCommand(valkey, "config get maxmemory"))
}

func TestSetupCompletesADirectoryThatWasWrittenByHand(t *testing.T) {
	t.Parallel()
	s, _ := emptySite(t, "secret")
	s.start("umask 077; mkdir fencerider; cd fencerider; cp ~/" + examplePolicy + ` .
		for name in valkey couchdb amqp; do printf "my $name" >$name-password; done
` + s.commandsUnder("docs/setup.md", "Write the settings") + "sha256sum $PWD/*-password >~/sums").expectExit(0)

	// The page gives Valkey's user another name than the others, so the setup must take each from the env file.
	setup := strings.Replace(s.setupCommand(), "--rabbitmqctl rabbitmqctl", "--rabbitmqctl '"+s.rabbitmqctl+"'", 1)
	s.start(setup+passwordFiles+" --audit; sha256sum -c sums").expectSlowExit(0, "added FENCERIDER_API_KEYS_FILE ", " 0 failed")

	s.start("cd fencerider\n"+s.commandsUnder("docs/setup.md", "Create the namespace")).expectSlowExit(0, "already exists", " 0 failed")
	s.start(". fencerider/operator.sh; fencerider recover --reason trial; fencerider audit search").expectSlowExit(0, "trial")
}

func TestSetupKeepsAnAPIKeyThatWasCreatedByHand(t *testing.T) {
	t.Parallel()
	s, _ := deployedSite(t)
	s.start("cd fencerider; rm pepper keys.json operator.env; sed -i /FENCERIDER_API_/d fencerider.env; umask 022\n" +
		s.commandsUnder("docs/api-keys.md", "The operator's API key")).expectExit(0)
	before := s.checksums()

	s.setUpWithoutRabbitMQ("").expectSlowExit(0, " 0 failed")

	assert.Equal(t, before, s.checksums())
}

// setUpWithoutRabbitMQ is quick, since rabbitmqctl takes the longest.
func (s *site) setUpWithoutRabbitMQ(options string) *script {
	return s.start(s.commandWithoutRabbitMQ() + " " + options)
}

func (s *site) commandWithoutRabbitMQ() string {
	return "fencerider setup fencerider --valkey valkey.internal:6379 --couchdb admin@couchdb.internal:5984 --database results" +
		s.ownOptions() + passwordFiles
}

// CouchDB 3.4 and later compute a costly hash at a user's first login, and remember it.
func TestSetupWaitsForASlowFirstLogin(t *testing.T) {
	t.Parallel()
	s, _ := emptySite(t, "secret")
	var isRemembered atomic.Bool
	forward := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: s.Couch.Host})
	slow := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if user, _, _ := r.BasicAuth(); user == s.user && !isRemembered.Load() {
			select {
			case <-time.After(47 * time.Second):
				isRemembered.Store(true)
			case <-r.Context().Done():
				return
			}
		}
		forward.ServeHTTP(w, r)
	}))
	t.Cleanup(slow.Close)

	s.setUpWithoutRabbitMQ("--couchdb "+s.Couch.User.Username()+"@"+slow.Listener.Addr().String()).expectSlowExit(0, "waiting for CouchDB", " 0 failed")
}

func TestSetupScriptFindsABinaryWhereverItIsInstalled(t *testing.T) {
	t.Parallel()
	s := newSite(newTerminalOf(t, harness.NewWorld(t), harness.Binary(t, "plain"), "."), ".")
	s.start("mkdir old").expectExit(0)
	s.write("old/fencerider", "#!/bin/sh\necho 'fencerider has no command'")
	s.start(`chmod +x old/fencerider; mkdir -p archive usr/bin usr/share/fencerider module; binary=$(readlink bin/fencerider)
		for to in archive usr/share/fencerider module; do cp -r ` + s.files + `/deploy $to; done
		ln -s $binary archive/fencerider; ln -s $binary usr/bin/fencerider
		(cd ` + s.files + `; cp -r go.* cmd config couch fence leaseclient proxy rabbit ~/module); chmod -R a-wx,a+X module`).expectSlowExit(0)
	t.Cleanup(func() { harness.MustRun(t, exec.Command("chmod", "-R", "u+w", s.dir)) })
	s.names = strings.NewReplacer()
	// Go's caches are in the real home.
	const setUp = "HOME=$real_home PATH=$PWD/old:${PATH#*:} bash %s/deploy/setup.sh one two"
	s.env = append(s.env, "real_home="+os.Getenv("HOME"))

	for files, isBuilt := range map[string]bool{"archive": false, "usr/share/fencerider": false, "module": true} {
		output := s.start(fmt.Sprintf(setUp, files)).expectSlowExit(2, "expected only one directory")

		assert.Equal(t, isBuilt, strings.Contains(output, "Go builds it"), files)
	}
}

func TestHealthySetupEndsWithItsChangesAndTheNextStep(t *testing.T) {
	t.Parallel()
	s, _ := emptySite(t, "secret")

	healthy := s.setUpWithoutRabbitMQ("").expectSlowExit(0, "doctor: 0 failed, 0 warnings", "next, run your worker in observe mode")
	unprotected := s.setUpWithoutRabbitMQ("--set FENCERIDER_MODE=observe").expectSlowExit(0, "doctor: 0 failed, 1 warnings")

	assert.NotRegexp(t, `(?m)^(ok|warning|not checked) `, healthy)
	assert.Regexp(t, `(?m)^warning +mode: the sidecar is in observe mode`, unprotected)
}

func TestGuardIsInstalledAsDoctorAdvises(t *testing.T) {
	t.Parallel()
	s, _ := emptySite(t, "secret")
	s.setUpWithoutRabbitMQ("").expectSlowExit(0)
	s.start("chmod 600 couchdb-admin").expectExit(0)
	found := s.start(asOperator + "fencerider doctor --database results").expectSlowExit(0)
	advice := regexp.MustCompile(`-> (fencerider guard install .*), .* put (.*) before the command`).FindStringSubmatch(found)
	require.NotNil(t, advice, found)

	login := strings.NewReplacer("ADMIN@HOST:PORT", "admin@couchdb.internal:5984", "=FILE", "=couchdb-admin").Replace(advice[2])

	s.start(asOperator+login+" "+advice[1]).expectSlowExit(0, "was installed")
}

func TestSetupReadsFilesAsEditorsSaveThem(t *testing.T) {
	t.Parallel()
	for _, encoding := range []string{"UTF-8", "UTF-16LE", "UTF-16BE"} {
		t.Run(encoding, func(t *testing.T) {
			t.Parallel()
			s, _ := emptySite(t, "secret")
			save := func(file string) {
				s.start(`{ printf '\357\273\277'; sed 's/$/\r/' ` + file + "; } | iconv -f UTF-8 -t " + encoding + " >saved; cat saved >" + file).expectExit(0)
			}
			s.write("valkey-admin", "secret\n\n \n")
			save("valkey-admin")
			save("couchdb-admin")
			s.setUpWithoutRabbitMQ("").expectSlowExit(0)
			save("fencerider/fencerider.env")

			s.setUpWithoutRabbitMQ("--audit").expectSlowExit(0, "added FENCERIDER_AUDIT_FILE; restart")

			s.start(asOperator+"fencerider config").expectSlowExit(0, "audit.jsonl")
		})
	}
}

func TestSetupPrintsItsChangesOfTheDirectory(t *testing.T) {
	t.Parallel()
	s, _ := emptySite(t, "secret")

	output := s.setUpWithoutRabbitMQ("").expectSlowExit(0)

	for _, path := range strings.Fields(s.start("find ~/fencerider -maxdepth 1 ! -name run ! -name '*.lock'").expectSlowExit(0)) {
		assert.Regexp(t, `(?m)^setup: (.* to )?`+regexp.QuoteMeta(path)+`(: created|: added|$)`, output)
	}
}

func TestDoctorReportsBlankLinesAfterAPassword(t *testing.T) {
	t.Parallel()
	s, _ := emptySite(t, "secret")
	s.setUpWithoutRabbitMQ("").expectSlowExit(0)

	s.start(`printf '\n\n' >>fencerider/valkey-password`).expectExit(0)

	s.start(asOperator+"fencerider doctor").expectSlowExit(1, "ends with whitespace or a blank line")
}
