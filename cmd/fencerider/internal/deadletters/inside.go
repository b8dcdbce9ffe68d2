package deadletters

import (
	"context"
	_ "embed" // for the program
	"encoding/base64"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/starintel/fencerider/cmd/fencerider/internal/setup/rabbitmq"
)

//go:embed scan.erl
var scanFunction string

// maxNames bounds the letters of one call of scan.erl. The program is one argument, for which Linux allows 128 KiB.
const maxNames = 1000

// Inside is the [Way] through rabbitmqctl. A program in the broker has no input, so a choice in Go takes further scans.
// These find the chosen letters by their names, wherever they are by then.
type Inside struct {
	Control rabbitmq.Control
}

// request is the work of one call of scan.erl, whose head describes the fields.
type request struct {
	verb                   Verb
	ids                    []string
	areNames, hasAllBodies bool
}

func (w Inside) run(ctx context.Context, s Scan, t task) error {
	mayHaveDigest := slices.ContainsFunc(t.ids, digestForm.MatchString)
	// scan.erl finds an ID or LETTER by itself. One scan also works while letters expire or overflow.
	if len(t.ids) > 0 && s.DeadQueue == "" {
		_, err := w.call(ctx, s, t, request{verb: t.verb, ids: t.ids})
		if !mayHaveDigest || !errors.Is(err, ErrUnknownID) {
			return err
		}
	}
	all, err := w.call(ctx, s, t, request{verb: list, hasAllBodies: mayHaveDigest || t.needsDigests})
	if err != nil {
		return err
	}
	chosen, err := t.choose(all)
	for err == nil && len(chosen) > 0 {
		names := firstNames(chosen)
		chosen = chosen[len(names):]
		_, err = w.call(ctx, s, t, request{verb: t.verb, ids: names, areNames: true})
	}
	return err
}

// firstNames returns the names of as many letters as one call may keep in the broker's memory, and of one at least.
func firstNames(letters []Letter) (names []string) {
	size := 0
	for _, l := range letters {
		size += l.Bytes
		if len(names) == maxNames || len(names) > 0 && size > maxBytes {
			break
		}
		names = append(names, l.Name)
	}
	return names
}

// call runs scan.erl once, and returns the letters that it has listed.
func (w Inside) call(ctx context.Context, s Scan, t task, r request) ([]Letter, error) {
	out, err := newOutput(s, t)
	if err != nil {
		return nil, err
	}
	encode := base64.StdEncoding.EncodeToString
	// No id has a control character. As numbers, the ids could exceed what Linux allows for one argument.
	ids := encode([]byte(strings.Join(r.ids, "\x00")))
	function := fmt.Sprintf(`fun(Given) -> (
		%s)(Given#{verb => %s, ids => binary:split(base64:decode(%q), <<0>>, [global, trim_all]),
		are_names => %t, has_all_bodies => %t, reader => base64:decode(%q)}) end`,
		scanFunction, r.verb, ids, r.areNames, r.hasAllBodies, encode(out.own.PublicKey().Bytes()))

	call := rabbitmq.ScanCall{Function: function, VHost: s.VHost, Queue: s.Queue, Dead: s.dead(), DryRun: s.DryRun}
	if err := w.Control.ScanDeadLetters(ctx, call, out.read); errors.Is(err, rabbitmq.ErrNoControl) {
		return nil, fmt.Errorf("%w. Without it, name --rabbitmq-management-url", err)
	} else if err != nil {
		return nil, err
	}
	return out.result()
}
