package proxy

import (
	"context"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/starintel/fencerider/fence/policy"
)

// stubRabbit closes one connection, and returns.
type stubRabbit struct{ Rabbit }

func (stubRabbit) Serve(_ context.Context, ln net.Listener) error {
	c, err := ln.Accept()
	if err != nil {
		return err
	}
	return c.Close()
}

// pipeListener always has a connection.
type pipeListener struct{ net.Listener }

func (pipeListener) Accept() (net.Conn, error) {
	c, _ := net.Pipe()
	return c, nil
}

func TestWorkerThatNeverConnectsGetsOneWarning(t *testing.T) {
	const forJobs = "{version: 2, rabbit: {acks: [{queue: jobs, key: id}]}}"
	const forWrites = "{version: 2, couch: {rules: [{database: results, key: id}]}}"
	for name, c := range map[string]struct {
		rules    string
		connects bool
		warnings int
	}{
		"a bypass":           {rules: forJobs, warnings: 1},
		"a short connection": {rules: forJobs, connects: true},
		"no rule for jobs":   {rules: forWrites},
	} {
		synctest.Test(t, func(t *testing.T) {
			rules, err := policy.Parse([]byte(c.rules), policy.ParseOptions{})
			require.NoError(t, err)
			core, logs := observer.New(zap.WarnLevel)
			started := make(chan struct{})
			s := &Sidecar{log: zap.New(core), opts: Options{
				Rabbit: stubRabbit{}, Policy: func() *policy.Policy { return rules }, Child: Child{Started: started},
			}}
			go s.warnIfBypassed(t.Context())

			time.Sleep(time.Hour) // as a standby waits
			close(started)
			time.Sleep(59 * time.Second)
			assert.Zero(t, logs.Len(), name)

			if c.connects {
				require.NoError(t, s.rabbitServer(pipeListener{}).serve())
			}
			for _, wait := range []time.Duration{2 * time.Second, time.Hour} {
				time.Sleep(wait)
				assert.Equal(t, c.warnings, logs.Len(), name)
			}
		})
	}
}
