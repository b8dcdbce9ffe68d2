package deadletters

import (
	"context"
	_ "embed" // for the program
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/starintel/fencerider/cmd/fencerider/internal/setup/rabbitmq"
	"github.com/starintel/fencerider/cmd/fencerider/internal/usage"
	"github.com/starintel/fencerider/proxy/why"
)

const (
	// maxIDs bounds the letters that the broker keeps in memory for one command.
	maxIDs = 100
	// maxIDBytes is the length at which scan.erl cuts the id of a job.
	maxIDBytes = 255
)

//go:embed scan.erl
var scanFunction string

var errIncomplete = errors.New("rabbitmqctl has printed only a part of the list; try again")

// Scan lists, resends and deletes single dead letters of a queue. It works in the broker's own process.
type Scan struct {
	Control rabbitmq.Control
	VHost   string
	Queue   string
	// DryRun makes Resend and Drop print their changes, and make none.
	DryRun bool
	// Out gets the changes, and Progress the lines about a long scan.
	Out, Progress io.Writer
}

// List returns all dead letters in the order of their queue. A part could pass for the whole, so
// it returns none with an error.
func (s Scan) List(ctx context.Context) (Listing, error) {
	listing := Listing{Queue: s.Queue, Letters: []Letter{}}
	total := -1
	err := s.run(ctx, "list", nil, func(word string, fields []string) {
		switch letter, isLetter := parseLetter(fields); {
		case word == "letter" && isLetter:
			listing.Letters = append(listing.Letters, letter)
		case word == "end" && len(fields) == 1:
			total, _ = strconv.Atoi(fields[0]) // a damaged number fails the comparison below
		}
	})
	if err != nil {
		return Listing{}, err
	}
	if total != len(listing.Letters) {
		return Listing{}, errIncomplete
	}
	return listing, nil
}

// Resend moves one letter for each id back to the queue. An id is a [Letter.Name] or a
// [Letter.MessageID]. If an id fits no letter, or different ones, nothing changes.
func (s Scan) Resend(ctx context.Context, ids []string) error {
	return s.change(ctx, "resend", ids, "sent again")
}

// Drop deletes the letters that [Scan.Resend] would move.
func (s Scan) Drop(ctx context.Context, ids []string) error {
	return s.change(ctx, "drop", ids, "deleted")
}

func (s Scan) change(ctx context.Context, verb string, ids []string, outcome string) error {
	if err := checkIDs(ids); err != nil {
		return err
	}
	if s.DryRun {
		outcome = "would be " + outcome
	}
	err := s.run(ctx, verb, ids, func(word string, fields []string) {
		if letter, isLetter := parseLetter(fields); word == "changed" && isLetter {
			fmt.Fprintln(s.Out, why.Printable(fmt.Sprintf("queue %s: %s: %s", s.Queue, letter.title(), outcome)))
		}
	})
	if err == nil && s.DryRun {
		fmt.Fprintln(s.Out, "dry run: nothing was changed")
	}
	return err
}

func checkIDs(ids []string) error {
	const source = "`fencerider dead-letters list` shows"
	switch {
	case len(ids) == 0:
		return usage.Errorf("name each letter with --id and the ID or LETTER that %s", source)
	case len(ids) > maxIDs:
		return usage.Errorf("--id is given %d times, and one command takes at most %d letters", len(ids), maxIDs)
	}
	for _, id := range ids {
		switch {
		case id == "":
			return usage.Errorf("--id is empty; it takes the ID or LETTER that %s", source)
		case len(id) > maxIDBytes || !utf8.ValidString(id) || strings.ContainsFunc(id, why.IsControl):
			return usage.Errorf("--id takes at most %d bytes of printable text; name this letter by the LETTER that %s", maxIDBytes, source)
		}
	}
	return nil
}

// run runs scan.erl, and prints its progress. It calls each with the first word and the further
// fields of every other line. Erlang prints its warnings there, too.
func (s Scan) run(ctx context.Context, verb string, ids []string, each func(word string, fields []string)) error {
	// As numbers, the ids could exceed what Linux allows for one argument.
	encoded := make([]string, len(ids))
	for i, id := range ids {
		encoded[i] = `base64:decode("` + base64.StdEncoding.EncodeToString([]byte(id)) + `")`
	}
	function := fmt.Sprintf("fun(Given) -> (\n%s)(%s, [%s], Given) end", scanFunction, verb, strings.Join(encoded, ","))

	return s.Control.ScanDeadLetters(ctx, function, s.VHost, s.Queue, s.DryRun, func(line string) {
		fields := strings.Split(line, ",")
		if fields[0] == "progress" && len(fields) == 3 {
			fmt.Fprintln(s.Progress, why.Printable(fmt.Sprintf("queue %s: read %s of %s dead letters", s.Queue, fields[1], fields[2])))
			return
		}
		each(fields[0], fields[1:])
	})
}
