package valkeystore

import (
	"context"
	"errors"
	"strconv"
	"strings"

	"github.com/valkey-io/valkey-go"

	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/leaseclient/journalstore"
)

func init() {
	journalstore.Of = func(s leaseclient.Store) journalstore.Store { return journal{s.(*Store)} }
}

var writeJournal = mustScript("journal")

// journal implements [journalstore.Store].
type journal struct{ s *Store }

func (j journal) Write(ctx context.Context, args []string) (refused int, err error) {
	reply, err := j.send(ctx, func(ctx context.Context, c valkey.Client) valkey.ValkeyResult {
		return writeJournal.linked().lua.Exec(ctx, c, []string{j.s.keys.marker(0)}, args)
	})
	if len(reply) != 3 || reply[0] != "written" {
		return 0, errors.Join(err, errors.New(strings.Join(reply, " ")))
	}
	return strconv.Atoi(reply[2])
}

func (j journal) Read(ctx context.Context, command, key string, args ...string) ([]string, error) {
	return j.send(ctx, func(ctx context.Context, c valkey.Client) valkey.ValkeyResult {
		key = strings.TrimSuffix(j.s.keys.marker(0), "marker") + "journal:" + key
		return c.Do(ctx, c.B().Arbitrary(command).Keys(key).Args(args...).Build())
	})
}

// send returns the reply to a command, or an error when ctx ends. The command itself keeps the usual timeout, because the
// client library closes the shared connection at a deadline, and with it the calls of jobs.
func (j journal) send(ctx context.Context, command func(context.Context, valkey.Client) valkey.ValkeyResult) ([]string, error) {
	var reply []string
	done := make(chan error, 1)
	run := func() {
		ctx, cancel := context.WithTimeout(j.s.life, j.s.opts.CallTimeout)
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
