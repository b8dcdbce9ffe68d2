package rabbitmq

import (
	"encoding/json"
	"slices"
	"strings"
	"testing"

	"github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestAtLeastOnceIsSetOnlyWhereTheQueueAlreadyRejectsPublishes(t *testing.T) {
	const ofJobs = 1 // the index of the queue and its policy
	const quorum, strict = `{"x-queue-type": "quorum"}`, `{"x-queue-type": "quorum", "x-overflow": "reject-publish"}`
	const rejects, drops = `{"overflow": "reject-publish"}`, `{"overflow": "drop-head"}`
	for name, c := range map[string]struct {
		version, arguments, users, operators string
		isSet, isAdvised                     bool
	}{
		"an argument":                 {"4.2.5", strict, "", "", true, false},
		"the user's policy":           {"3.12.0", quorum, rejects, "", true, false},
		"an operator policy":          {"4.2.5", quorum, drops, rejects, true, false},
		"the default overflow":        {"4.2.5", quorum, "", "", false, true},
		"a policy overrides":          {"4.2.5", strict, drops, "", false, true},
		"the operator overrides":      {"4.2.5", quorum, rejects, drops, false, true},
		"the user's own strategy":     {"4.2.5", `{"x-queue-type": "quorum", "x-dead-letter-strategy": "at-most-once"}`, rejects, "", false, false},
		"a classic queue":             {"4.2.5", `{"x-overflow": "reject-publish"}`, "", "", false, false},
		"no policies by type in 3.11": {"3.11.28", strict, "", "", false, false},
	} {
		t.Run(name, func(t *testing.T) {
			have, w := configuredDefinitions(t), Spec{VHost: "/", JobQueues: []string{"jobs"}}
			have.Version = c.version
			require.NoError(t, json.Unmarshal([]byte(c.arguments), &have.Queues[ofJobs].Arguments))
			if c.users != "" {
				users := policyOf(t, "users", 0, c.users)
				users.VHost = "/"
				have.Policies = append(have.Policies, users)
				have.Policies[ofJobs].Keys["overflow"] = users.Keys["overflow"] // as an earlier release copied it
			}
			if c.operators != "" {
				value := `{"pattern": "^jobs$", "apply-to": "queues", "definition": ` + c.operators + `}`
				have.Parameters = []parameter{{"/", "operator_policy", "operators", []byte(value)}}
			}
			isPrepared := func(when string) {
				_, err := exporting(t, have).CheckDeadLetters(t.Context(), "/", "jobs")
				assert.NoError(t, err, when)
			}
			isPrepared("an existing deployment")
			wanted := have.Policies[ofJobs].Keys.String()

			p, err := newPlan(have, w).complete(w)

			require.NoError(t, err)
			assert.Equal(t, c.isAdvised, strings.Contains(strings.Join(p.lines, "\n"), "#avoid-losing-jobs-on-a-cluster"))
			if !c.isSet {
				assert.True(t, p.addsNothing(), p.lines)
				return
			}
			require.Len(t, p.added.Policies, 2)
			classic, ours := p.added.Policies[0], p.added.Policies[1]
			assert.Equal(t, wanted, classic.Keys.String())
			assert.Equal(t, strings.Replace(wanted, `letters"`, `letters","dead-letter-strategy":"at-least-once"`, 1), ours.Keys.String())
			assert.Less(t, classic.Priority, ours.Priority)

			have.Policies = slices.Replace(have.Policies, ofJobs, ofJobs+1, classic, ours)
			isPrepared("after keep")
			have.Queues[ofJobs].Arguments = table{}
			isPrepared("after a redeclaration as a classic queue")

			have.Queues[ofJobs].Arguments = table{"x-dead-letter-exchange": []byte(`"own"`)}
			p, err = newPlan(have, w).complete(w)
			require.NoError(t, err)
			assert.ElementsMatch(t, []string{classic.Name, ours.Name}, p.removedPolicies)
		})
	}
}

func TestKeepSetsAtLeastOnceAndStillServesAQueueThatBecomesClassic(t *testing.T) {
	t.Parallel()
	b := newRealBroker(t)
	b.declare(b.queue, amqp091.Table{"x-queue-type": "quorum", "x-overflow": "reject-publish"})

	output := b.keep()

	assert.Equal(t, b.version >= "3.12", strings.Contains(output, `"dead-letter-strategy":"at-least-once"`), output)
	assert.NotContains(t, output, "overflow")
	assert.NotContains(t, b.keep(), "set the policy")
	b.workerRejects("of a quorum queue")
	b.assertLength(b.dead, 1)

	_, err := b.QueueDelete(b.queue, false, false, false)
	require.NoError(t, err)
	b.declare(b.queue, amqp091.Table{"x-queue-type": "classic"})
	b.workerRejects("of a classic queue")

	b.assertLength(b.dead, 2)
	_, err = b.checkForCancel()
	assert.NoError(t, err)
}
