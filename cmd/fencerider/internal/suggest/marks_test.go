package suggest

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestOnlyAGapInTheObservedTrafficIsMarkedAndOnlyOnce(t *testing.T) {
	const task = `consumes jobs 4;task ship;job [[],{"order":"%"}];publish celeryev task.done {};write db r% {"order":"%"}`
	for name, c := range map[string]struct {
		script string
		gaps   int
	}{
		"one task":                  {task, 0},
		"a queue of replies":        {task + `;consumes replies 1`, 0},
		"a task that sends a task":  {task + `;subtask [["2%"]]`, 1},
		"tasks without a key":       {task + `;ack;task sweep;job [[]];ack;task report;job [[]]`, 1},
		"an event without a key":    {task + `;publish e done {}`, 1},
		"some events without a key": {task + `;publish e done {"order":"%"};publish e done {}`, 1},
		"an index":                  {task + `;index`, 1},
		"a queue without jobs":      {task + `;consumes urgent 4`, 1},
	} {
		text := suggested(t, lines(c.script+";ack"), 4, "order")

		first, rest, _ := strings.Cut(text, "\n")
		assert.Equal(t, c.gaps, strings.Count(rest, "UNPROTECTED"), "%s:\n%s", name, text)
		assert.Equal(t, c.gaps > 0, strings.Contains(first, "UNPROTECTED"), name)
	}
}
