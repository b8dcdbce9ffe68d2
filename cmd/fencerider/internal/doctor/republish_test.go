package doctor

import (
	"crypto/rand"
	"net/url"
	"os/exec"
	"slices"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/leaseclient/leasetest"
	"github.com/starintel/fencerider/rabbit/wire"
)

func TestPermissionToRepublishIsCheckedWithoutAChange(t *testing.T) {
	t.Parallel()
	admin, services := leasetest.ServiceURL(t, "FENCERIDER_TEST_AMQP_URL"), leasetest.Service(t, "FENCERIDER_TEST_SERVICES_DIR")
	eval := func(program string) {
		out, err := exec.Command("../../../../deploy/services.sh", "ctl", services, "eval", program).CombinedOutput()
		require.NoError(t, err, "%s", out)
	}
	// The name of each queue tells which permission the user lacks for it.
	user := rand.Text()
	name := func(lack string) string { return "jobs." + user + "." + lack }
	eval(`U = <<"` + user + `">>, rabbit_auth_backend_internal:add_user(U, U, U), rabbit_auth_backend_internal:set_permissions(U, <<"/">>,` +
		`<<"^fencerider(?!.*configure)|^jobs.` + user + `">>, <<"^fencerider(?!.*write)|^jobs.` + user + `(?!.bind)">>, <<"^fencerider(?!.*read)">>, U).`)
	t.Cleanup(func() { eval(`U = <<"` + user + `">>, rabbit_auth_backend_internal:delete_user(U, U).`) })
	login := *admin
	login.User = url.UserPassword(user, user)
	conn, err := amqp091.Dial(admin.String())
	require.NoError(t, err)
	defer conn.Close()
	ch, err := conn.Channel()
	require.NoError(t, err)
	inUse := wire.RepublishExchangePrefix + name("used")
	for _, queue := range []string{name("used"), name("nothing")} {
		_, err = ch.QueueDeclare(queue, true, false, false, false, nil)
		require.NoError(t, err)
		defer ch.QueueDelete(queue, false, false, false)
	}
	require.NoError(t, ch.ExchangeDeclare(inUse, "fanout", true, true, false, false, nil))
	require.NoError(t, ch.QueueBind(name("used"), "", inUse, false, nil))
	stateOf := func(found []Finding) State {
		if i := slices.IndexFunc(found, func(f Finding) bool { return f.Check == "rabbitmq: republishing" }); i >= 0 {
			return found[i].State
		}
		return ""
	}
	withManagement := func(version, queue, queueType string) State {
		o := managedBrokerOf(t, version, `[{"name":"`+queue+`","type":"`+queueType+`","effective_policy_definition":{}}]`, "[]")
		o.AMQP = &login
		return stateOf(checkJobQueues(t.Context(), o))
	}

	for lack, want := range map[string]State{"nothing": OK, "used": OK, "configure": Warning, "write": Warning, "read": Warning, "bind": Warning} {
		assert.Equal(t, want, withManagement("4.2.5", name(lack), "quorum"), lack)
	}
	assert.Empty(t, withManagement("4.2.5", name("write"), "classic"))
	assert.Empty(t, withManagement("3.13.7", name("write"), "quorum"), "a queue without a limit")
	for lack, want := range map[string]State{"nothing": OK, "write": NotChecked} {
		p, err := policy.Parse([]byte("version: 2\nrabbit: {acks: [{queue: "+name(lack)+", key: id}]}"), policy.ParseOptions{})
		require.NoError(t, err)
		assert.Equal(t, want, stateOf(checkRabbitMQ(t.Context(), Options{AMQP: &login, Policy: p})), "without the management API")
	}

	assert.Equal(t, amqp091.NotFound, replyCode(declarePassively(conn, func(ch *amqp091.Channel) error {
		return ch.ExchangeDeclarePassive(wire.RepublishExchangePrefix+name("nothing"), "fanout", true, true, false, false, nil)
	})))
	require.NoError(t, ch.Publish(inUse, "", false, false, amqp091.Publishing{}))
	leasetest.Eventually(t, "only the test's message is in the queue", func() bool {
		ready, err := readyMessages(conn, name("used"))
		require.NoError(t, err)
		return ready == 1
	})
}
