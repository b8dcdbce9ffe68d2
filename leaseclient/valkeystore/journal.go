package valkeystore

import (
	"context"
	"strings"

	"github.com/valkey-io/valkey-go"

	"github.com/starintel/fencerider/leaseclient/journalstore"
)

var writeJournal = mustScript("journal")

// journalProvider makes a [Store] a [journalstore.Client]. The alias keeps the embedded field unexported.
type journalProvider = journalstore.Provider

// journal implements [journalstore.Server].
type journal struct{ s *Store }

func (j journal) RunScript(ctx context.Context, batch string) ([]string, error) {
	keys := []string{j.s.keys.marker(0)}
	return j.send(ctx, func(ctx context.Context, c valkey.Client) valkey.ValkeyResult {
		return writeJournal.linked().lua.Exec(ctx, c, keys, []string{batch})
	})
}

func (j journal) Read(ctx context.Context, command, key string, args ...string) ([]string, error) {
	prefix := strings.TrimSuffix(j.s.keys.marker(0), "marker") + "journal:"
	return j.send(ctx, func(ctx context.Context, c valkey.Client) valkey.ValkeyResult {
		return c.Do(ctx, c.B().Arbitrary(command).Keys(prefix+key).Args(args...).Build())
	})
}

// send returns the reply to a command, or an error when ctx ends. The command itself keeps the usual timeout, because the
// client library closes the shared connection at a deadline, and with it the calls of jobs.
func (j journal) send(ctx context.Context, command func(context.Context, valkey.Client) valkey.ValkeyResult) ([]string, error) {
	var reply []string
	done := make(chan error, 1)
	run := func() {
		ctx, cancel := context.WithTimeout(j.s.ctx, j.s.opts.CallTimeout)
		defer cancel()
		client, err := j.s.connect(ctx)
		if err == nil {
			reply, err = textsOf(command(ctx, client))
		}
		done <- err
	}
	if !j.s.background(run) {
		run() // the store is closed, so this fails at once
	}
	var err error
	select {
	case err = <-done:
	case <-ctx.Done():
		err = ctx.Err()
	}
	if err != nil {
		return nil, unavailable("use journal", err)
	}
	return reply, nil
}

// textsOf decodes a list, or a hash.
func textsOf(result valkey.ValkeyResult) (texts []string, err error) {
	if m, _ := result.ToMessage(); !m.IsMap() {
		return result.AsStrSlice()
	}
	fields, err := result.AsStrMap()
	for field, value := range fields {
		texts = append(texts, field, value)
	}
	return texts, err
}
