package deadletters

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

func TestScanSuspectsCrashOnlyWhileMessagesStayUnconsumed(t *testing.T) {
	sees := func(isLocked bool, consumers, waiting int) otherClients {
		return otherClients{queueState: queueState{ready: waiting, consumers: consumers}, isLocked: isLocked}
	}
	for name, c := range map[string]struct {
		at    func(second int) otherClients
		want  decision
		after int
	}{
		"alone":                     {func(int) otherClients { return sees(false, 0, 5) }, beginScan, 0},
		"a killed scan lets go":     {func(s int) otherClients { return sees(s < 1, max(0, 2-s), min(s, 1)) }, beginScan, 2},
		"a scan holds all":          {func(int) otherClients { return sees(true, 1, 0) }, stopWaiting, 3},
		"a slow scan begins":        {func(s int) otherClients { return sees(true, 0, 5*min(1, max(0, 9-s))) }, stopWaiting, 9},
		"a resend takes letters":    {func(s int) otherClients { return sees(false, 1, 100-s) }, stopWaiting, 3},
		"the lock of a dead node":   {func(int) otherClients { return sees(true, 0, 5) }, suspectCrash, 10},
		"its letters return, later": {func(s int) otherClients { return sees(true, 1, max(0, s-2)) }, suspectCrash, 12},
	} {
		var turn lockWait
		got, second := keepWaiting, -1

		for got == keepWaiting && second < 60 {
			second++
			got = turn.decide(c.at(second), time.Duration(second)*time.Second)
		}

		assert.Equal(t, c.want, got, name)
		assert.Equal(t, c.after, second, name)
	}
}
