package manual

import (
	"net/http"
	"regexp"
	"strings"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const runSetupSidecar = "fencerider run --env-file fencerider/fencerider.env"

// removeWorkerPassword leaves a directory whose ports are open, and whose env file has no final
// newline.
const removeWorkerPassword = `cd fencerider; rm worker-password; sed -i /_URL/d operator.sh
	printf %s "$(grep -v WORKER_PASSWORD fencerider.env)" >fencerider.env`

// readWithoutPassword returns the HTTP status with which the sidecar answers a client that sends no
// password.
func (s *site) readWithoutPassword() int {
	s.T.Helper()
	answer, err := s.Do("http://"+s.couchListen, http.MethodGet, "", "")
	require.NoError(s.T, err)
	return answer.Code
}

// closingCommand returns the command that setup or doctor prints for an open port.
func (s *site) closingCommand(output string) string {
	s.T.Helper()
	advice := regexp.MustCompile(`(?m)^failed +worker password: .*\n +-> [^:]*: (.*)`).FindStringSubmatch(output)
	require.NotNil(s.T, advice, output)
	return advice[1]
}

func TestNewSetupAdmitsOnlyClientsWithTheWorkerPassword(t *testing.T) {
	t.Parallel()
	s, _ := emptySite(t, "secret")
	s.start("mkdir fencerider; printf 'left by a failed run\n' >fencerider/worker-password; chmod 600 fencerider/*").expectExit(0)

	s.setUp("").expectSlowExit(0, " 0 failed")

	s.start(runSetupSidecar)
	s.start(asOperator + "fencerider wait").expectSlowExit(0)
	assert.Equal(t, http.StatusUnauthorized, s.readWithoutPassword())
	_, err := amqp091.Dial("amqp://nobody:none@" + s.amqpListen)
	require.ErrorContains(t, err, "(403)")

	s.start(asOperator+"curl -fsS $COUCHDB_URL/results").expectExit(0, "doc_count")
	connection, err := amqp091.Dial(s.start(asOperator+"printf %s $AMQP_URL").expectSlowExit(0, "failed%20run"))
	require.NoError(t, err)
	require.NoError(t, connection.Close())
	s.start(asOperator+"fencerider dev -- true").expectExit(2, "set COUCHDB_URL")
}

func TestRepeatedSetupPrintsTheCommandThatClosesOpenPorts(t *testing.T) {
	t.Parallel()
	s, _ := emptySite(t, "secret")
	s.setUpWithoutRabbitMQ("").expectSlowExit(0)
	s.start(removeWorkerPassword).expectExit(0)
	sidecar := s.start(runSetupSidecar)
	s.start(asOperator + "fencerider wait").expectSlowExit(0)
	checksums := func() string {
		return s.start("find fencerider -maxdepth 1 -type f | sort | xargs sha256sum").expectSlowExit(0)
	}
	before := checksums()

	command := s.closingCommand(s.setUpWithoutRabbitMQ("").expectSlowExit(1, "CouchDB at "+s.couchListen))

	assert.Equal(t, command, s.closingCommand(s.setUpWithoutRabbitMQ("--dry-run").expectSlowExit(0)))
	assert.Equal(t, command, s.closingCommand(s.start(asOperator+"fencerider doctor").expectSlowExit(1)))
	s.start(command+" --dry-run").expectExit(0, "nothing was changed")
	assert.Equal(t, before, checksums())
	assert.Equal(t, http.StatusOK, s.readWithoutPassword())

	s.start(asOperator + "cd /; " + command).expectExit(0)
	sidecar.stop()
	s.start(runSetupSidecar)

	s.start(asOperator+"fencerider wait; curl -fsS $COUCHDB_URL/results; fencerider doctor").expectSlowExit(0, "doc_count", " 0 failed")
	assert.Equal(t, http.StatusUnauthorized, s.readWithoutPassword())
	closed := checksums()
	s.start(command).expectExit(0, "unchanged")
	s.setUpWithoutRabbitMQ("").expectSlowExit(0)
	assert.Equal(t, closed, checksums())
}

func TestDoctorFailsOnlyForPortsThatOtherUsersCanUse(t *testing.T) {
	t.Parallel()
	s, _ := emptySite(t, "secret")
	s.write("workers.yaml", "{version: 1, workers: [{name: a, uid: 1001, leases: [{target_namespace: a}]}]}")
	s.setUpWithoutRabbitMQ("--set FENCERIDER_WORKERS_FILE=$HOME/workers.yaml").expectSlowExit(0, " 0 failed")
	assert.NoFileExists(t, s.dir+"/fencerider/worker-password")
	s.start("grep -v WORKERS_FILE fencerider/fencerider.env >.env; chmod 600 .env").expectExit(0)
	const fromEnvironment, probeToken = "set -a; . ./.env\n", "FENCERIDER_SERVICE_PROBE_TOKEN=random "

	s.start("FENCERIDER_COUCH_LOGIN=worker fencerider doctor --env-file .env").expectSlowExit(0)
	s.start(fromEnvironment+probeToken+"fencerider doctor").expectSlowExit(0, "not checked  worker password")

	command := s.closingCommand(s.start(fromEnvironment + "fencerider doctor").expectSlowExit(1))
	s.start(fromEnvironment + command + "; fencerider doctor").expectSlowExit(0)
	command = s.closingCommand(s.start(probeToken + "fencerider doctor --env-file .env").expectSlowExit(1))
	s.start(command + "; fencerider doctor --env-file .env").expectSlowExit(0)
}

func TestPrintedCommandClosesThePortsOfInstalledUnits(t *testing.T) {
	t.Parallel()
	for _, reporter := range []string{"sudo fencerider setup ~/fencerider --systemd a", "sudo fencerider doctor --env-file /etc/fencerider/a.env"} {
		t.Run(strings.Fields(reporter)[2], func(t *testing.T) {
			t.Parallel()
			s, _ := emptySite(t, "secret")
			s.setUpWithoutRabbitMQ("").expectSlowExit(0)
			s.start(removeWorkerPassword).expectExit(0)
			s.prepareForUnits()
			s.write("fencerider/worker.env", "WORKER_COMMAND=true\nORDERS=http://"+s.couchListen+"/results\n")

			s.installAsRoot(`useradd --system worker-a
				fencerider setup ~/fencerider --systemd a && exit 1
				` + reporter + ` >report && exit 1
				sed -n 's/.*-> run this command[^:]*: //p' report >command
				. ./command | grep 'restart fencerider@a'
				cp /etc/fencerider/a.worker.env closed.env; rm /etc/fencerider/a.worker.env
				fencerider setup ~/fencerider --systemd a
				fencerider setup ~/fencerider --add-worker-password --systemd a`)

			s.names = strings.NewReplacer(s.dir+"/etc/", s.dir+"/etc/", "/etc/", s.dir+"/etc/", "results", s.DB)
			s.startUnit("a").waitForOutput("the unit is active")
			assert.Equal(t, http.StatusUnauthorized, s.readWithoutPassword())
			s.start(". ./closed.env; curl -fsS $ORDERS; curl -fsS ${COUCHDB_URL}results").expectExit(0)
			s.start(". etc/fencerider/a.worker.env; curl -fsS ${COUCHDB_URL}results").expectExit(0)
			s.start(asOperator+"curl -fsS $COUCHDB_URL/results; fencerider doctor").expectSlowExit(0, " 0 failed")
		})
	}
}
