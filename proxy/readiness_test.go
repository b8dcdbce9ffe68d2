package proxy

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/starintel/fencerider/proxy/control"
)

func TestReadinessIsLoggedOncePerCause(t *testing.T) {
	core, logs := observer.New(zap.InfoLevel)
	explain := func(_ context.Context, err error) (string, string) { return err.Error(), "mend it" }
	r := newReadinessLogger(zap.New(core), []Check{{Name: "couchdb", Explain: explain}})
	now := time.Unix(1000, 0)
	r.now = func() time.Time { return now }
	down, password := errors.New("down"), errors.New("password")
	for _, err := range []error{down, nil, down, down, password, nil, nil} {
		r.logChanges(t.Context(), []control.Check{{Name: "couchdb", OK: err == nil, State: "unreachable", Err: err}, {Name: "service", OK: true}})
		now = now.Add(15 * time.Second)
	}
	var got []string
	for _, e := range logs.All() {
		got = append(got, fmt.Sprint(e.Message, " ", e.ContextMap()))
	}
	assert.Equal(t, []string{
		"not ready map[check:couchdb do:mend it state:unreachable why:down]",
		"not ready map[check:couchdb do:mend it state:unreachable why:password]",
		"readiness check is passing again map[after:45s check:couchdb]",
	}, got)
}
