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

// send runs command and returns its reply, or returns an error as soon as ctx is done. The command
// itself runs with the store's normal call timeout instead of ctx. When a deadline passes,
// valkey-go closes the shared connection, which would also fail the calls of running jobs.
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
		run() // The store is closed, so run fails immediately.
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

// textsOf decodes a list reply, or flattens a hash reply into alternating fields and values.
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
