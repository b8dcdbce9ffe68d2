package bench

import (
	"errors"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/e2e/harness"
)

// lockSession holds the locks of one consumer. Where jobs never compete, a lock that is held is an error.
type lockSession interface {
	lock(target string) error
	unlock(target string) error
}

// lockService is a server whose locks a worker may take in place of a sidecar's leases. None of them is a fence.
type lockService struct {
	name string
	open func() lockSession
}

// requireExclusion checks that a lock keeps a second session out until it is released.
func (l lockService) requireExclusion(b *testing.B) {
	b.Helper()
	holder, other := l.open(), l.open()
	require.NoError(b, holder.lock("contested"), l.name)
	require.Error(b, other.lock("contested"), l.name)
	require.NoError(b, holder.unlock("contested"), l.name)
	require.NoError(b, other.lock("contested"), l.name)
}

// jobWrapper returns a function that runs each job under its target's lock, with a session for each consumer.
func (l lockService) jobWrapper(consumers int) func(key string, job harness.Job) error {
	idle := make(chan lockSession, consumers)
	for range consumers {
		idle <- l.open()
	}
	return func(key string, job harness.Job) error {
		s := <-idle
		defer func() { idle <- s }()
		if err := s.lock(key); err != nil {
			return err
		}
		return errors.Join(job(nil), s.unlock(key))
	}
}

// otherLocks starts the lock services with which whole jobs are compared.
func otherLocks(b *testing.B) []lockService {
	b.Helper()
	all := []lockService{etcdMutexes(b), advisoryLocks(b)}
	for _, l := range all {
		l.requireExclusion(b)
	}
	return all
}
