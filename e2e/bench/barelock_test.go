package bench

import (
	"errors"

	"github.com/starintel/fencerider/e2e/harness"
)

// bareLock takes the lock that workers without a fence use.
func bareLock(w *harness.World, name string) error {
	return w.Admin.Do(w.T.Context(), w.Admin.B().Set().Key(w.Namespace+":bare:"+name).Value(name).Nx().PxMilliseconds(30_000).Build()).Error()
}

// bareUnlock gives that lock back.
func bareUnlock(w *harness.World, name string) error {
	return bareRelease.Exec(w.T.Context(), w.Admin, []string{w.Namespace + ":bare:" + name}, []string{name}).Error()
}

// withBareLock adds to a bare lock only the requests that the protocol needs for a job: a synced SET before each effect.
// The acknowledgement goes with the release. It checks nothing, so it is no fence. Behind HAProxy it shows about
// how fast a sidecar would be whose code and scripts took no time.
func withBareLock(w *harness.World) func(key string, job harness.Job) error {
	return func(key string, job harness.Job) error {
		if err := bareLock(w, key); err != nil {
			return err
		}
		err := job(func(effect []byte) error {
			if effect == nil {
				return nil
			}
			set := w.Admin.B().Set().Key(w.Namespace + ":effect:" + key).Value(string(effect)).PxMilliseconds(30_000)
			return w.Admin.Do(w.T.Context(), set.Build()).Error()
		})
		return errors.Join(err, bareUnlock(w, key))
	}
}
