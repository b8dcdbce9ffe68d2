package deadletters

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

func TestScanSuspectsACrashOnlyWhileLettersWaitUntouched(t *testing.T) {
	sees := func(isLocked bool, consumers, waiting int) rivals {
		return rivals{queueState: queueState{waiting: waiting, consumers: consumers}, isLocked: isLocked}
	}
	for name, c := range map[string]struct {
		at    func(second int) rivals
		want  decision
		after int
	}{
		"alone":                     {func(int) rivals { return sees(false, 0, 5) }, begin, 0},
		"a killed scan lets go":     {func(s int) rivals { return sees(s < 1, max(0, 2-s), min(s, 1)) }, begin, 2},
		"a scan holds all":          {func(int) rivals { return sees(true, 1, 0) }, giveUp, 3},
		"a slow scan begins":        {func(s int) rivals { return sees(true, 0, 5*min(1, max(0, 9-s))) }, giveUp, 9},
		"a resend takes letters":    {func(s int) rivals { return sees(false, 1, 100-s) }, giveUp, 3},
		"the lock of a dead node":   {func(int) rivals { return sees(true, 0, 5) }, suspectCrash, 10},
		"its letters return, later": {func(s int) rivals { return sees(true, 1, max(0, s-2)) }, suspectCrash, 12},
	} {
		var turn turn
		got, second := wait, -1

		for got == wait && second < 60 {
			second++
			got = turn.decide(c.at(second), time.Duration(second)*time.Second)
		}

		assert.Equal(t, c.want, got, name)
		assert.Equal(t, c.after, second, name)
	}
}
