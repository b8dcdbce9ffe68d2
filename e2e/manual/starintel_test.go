package manual

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.yaml.in/yaml/v3"

	"github.com/starintel/fencerider/e2e/harness"
	"github.com/starintel/fencerider/leaseclient/leasetest"
)

// starIntelUser is the only user of StarIntel's Valkey.
const starIntelUser = "user default on >theirs ~starintel:target-lease:v1:* +auth +del +eval +get +incr +ping +pttl +scan +set +time\n"

// prepareActor creates "./actor" with its policy and a target. The actor's results go to the world's queue.
func (x *terminal) prepareActor() (exchange string) {
	t := x.T
	leasetest.RequireTool(t, harness.Python, "-c", "import pika")
	exchange, targets := x.Queue+"-documents", "bbp."+x.Queue
	require.NoError(t, x.Channel.ExchangeDeclare(exchange, "topic", true, false, false, false, nil))
	t.Cleanup(func() { _ = x.Channel.ExchangeDelete(exchange, false, false) })
	require.NoError(t, x.Channel.QueueBind(x.Queue, "documents.ingest.#", exchange, false, nil))
	_, err := x.Channel.QueueDeclare(targets, true, false, false, false, nil)
	require.NoError(t, err)
	t.Cleanup(func() { _, _ = x.Channel.QueueDelete(targets, false, false, false) })
	x.sendTarget(`{"_id":"scan-1","dtype":"target"}`)

	x.write("policy.yaml", strings.ReplaceAll(x.read("deploy/policies/starintel.yaml"), "exchange: documents", "exchange: "+exchange))
	x.write("actor.py", x.read(harness.AMQPFile(t, "starintel_actor.py")))
	x.start(`printf '#!/bin/sh\nexec python3 actor.py' >actor; chmod +x actor`).expectExit(0)
	x.env = append(x.env, "FENCERIDER_POLICY_FILE=policy.yaml", "ACTOR_DOCUMENTS="+exchange, "ACTOR_EVENTS=events", "ACTOR_QUEUE="+targets)
	return exchange
}

func (x *terminal) sendTarget(body string) {
	x.T.Helper()
	require.NoError(x.T, x.Channel.Publish("", "bbp."+x.Queue, false, false, amqp091.Publishing{Body: []byte(body)}))
}

// awaitActorsResult waits for a message with a stamp.
func (x *terminal) awaitActorsResult() {
	x.T.Helper()
	leasetest.Eventually(x.T, "a fenced result arrives", func() bool {
		message, _, err := x.Channel.Get(x.Queue, true)
		return err == nil && message.Headers["x-fence-fencing-token"] != nil
	})
}

// serviceCommand returns the command of a service in a compose file of the directory dir, with the host's paths for those of its mounts.
func (x *terminal) serviceCommand(file, service, dir string) []string {
	var compose struct {
		Services map[string]struct{ Command, Volumes []string }
	}
	require.NoError(x.T, yaml.Unmarshal([]byte(file), &compose))
	command := compose.Services[service].Command
	for _, volume := range compose.Services[service].Volumes {
		mount := strings.Split(volume, ":")
		require.Contains(x.T, strings.Join(command, " "), mount[1], "the command does not use %s", volume)
		require.DirExists(x.T, filepath.Join(dir, mount[0]), "a container keeps a mounted file that an editor has replaced")
		for i, word := range command {
			if rest, isMounted := strings.CutPrefix(word, mount[1]); isMounted {
				command[i] = filepath.Join(dir, mount[0], rest)
			}
		}
	}
	return command
}

func TestSidecarJoinsStarIntelsNetworkAsPrinted(t *testing.T) {
	t.Parallel()
	x := newTerminal(t)
	x.prepareActor()
	files, err := filepath.Abs(".")
	require.NoError(t, err)
	require.NoError(t, os.MkdirAll(x.dir+"/starintel-server/secrets", 0o700))
	x.write("starintel-server/secrets/valkey_password", "theirs\n")
	x.write("valkey-password", "ours")
	x.write("theirs.acl", starIntelUser)
	valkey := emptyValkey(t, "theirs")
	valkey.restartWith("--aclfile", x.dir+"/theirs.acl", "--appendonly", "yes", "--appendfsync", "everysec")
	create := x.production()
	x.env = append(x.env, "HOME="+x.dir)
	x.env = append(x.env, x.serversOfStarIntel(valkey.address)...)

	// Whoever skips the first step gets advice that keeps StarIntel's login.
	x.start(create).expectExit(3, "users-starintel.acl")
	asStarIntel := "FENCERIDER_VALKEY_URL=valkey://" + valkey.address + " FENCERIDER_VALKEY_PASSWORD=theirs "
	x.start(asStarIntel+create).expectExit(3, "users-starintel.acl")

	// StarIntel's entrypoint appends the container's command to its own arguments.
	steps := x.codeBlocks(starIntelPage, "Share StarIntel's Valkey")
	x.start(strings.ReplaceAll(steps[0], "/usr/share/fencerider", files)).expectExit(0)
	valkey.restartWith(x.serviceCommand(steps[1], "valkey", x.dir+"/starintel-server")...)

	x.start(create).expectExit(0, "was created")
	valkey.restartWith()
	x.start("fencerider exec --env-file fencerider.env -- ./actor").waitForOutput("done scan-1")
	x.awaitActorsResult()

	theirs := x.start("valkey-cli -e --no-auth-warning -u redis://default:theirs@" + valkey.address + " incr starintel:target-lease:v1:counter")
	theirs.expectExit(0)
	assert.Equal(t, "1\n", theirs.out.String(), "StarIntel is locked out")
}

// serversOfStarIntel returns the variables with which the page joins StarIntel's network. StarIntel's users at CouchDB and RabbitMQ are
// administrators, like those of the test, which take their place.
func (x *terminal) serversOfStarIntel(valkey string) (env []string) {
	var compose struct {
		Servers map[string]string `yaml:"x-servers"`
	}
	require.NoError(x.T, yaml.Unmarshal([]byte(x.commandsUnder(starIntelPage, "Join StarIntel's network")), &compose))
	passwords := harness.Passwords(x.World)
	known := map[string]string{
		"valkey://fencerider@valkey:6379": "valkey://fencerider@" + valkey,
		"http://admin@couchdb:5984":       harness.WithoutPassword(x.Couch),
		"amqp://starintel@rabbitmq:5672":  harness.WithoutPassword(x.AMQP),
		"${VALKEY_PASSWORD}":              "ours",
		"${COUCHDB_PASSWORD}":             passwords["couchdb-password"],
		"${RABBITMQ_PASSWORD}":            passwords["amqp-password"],
	}
	require.Len(x.T, compose.Servers, len(known))
	for name, value := range compose.Servers {
		require.NotEmpty(x.T, known[value], "StarIntel's network has no %s", value)
		env = append(env, name+"="+known[value])
	}
	return env
}
