package deadletters

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/starintel/fencerider/proxy/display"
)

// Listing has dead letters of a queue, in their order.
type Listing struct {
	Queue    string    `json:"queue"`
	Messages []Message `json:"dead_letters"`
	// JournalAnswered is set if the letters have their keys and failures.
	JournalAnswered bool `json:"journal_answered"`

	// isFiltered is set if letters may have been left out.
	isFiltered bool
}

// Print writes a table. It has a column for the queues only if a letter has died in another one, and columns for
// failures and titles only if it knows one.
func (l Listing) Print(w io.Writer) error {
	if len(l.Messages) == 0 {
		none := "no dead letters"
		if l.isFiltered {
			none = "no dead letter fits"
		}
		_, err := fmt.Fprintf(w, "queue %s: %s\n", display.Printable(l.Queue), none)
		return err
	}
	table := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	hasFailures := slices.ContainsFunc(l.Messages, func(msg Message) bool { return msg.LatestFailure != "" })
	hasTitles := slices.ContainsFunc(l.Messages, func(msg Message) bool { return msg.Title != "" })
	isShared := slices.ContainsFunc(l.Messages, func(msg Message) bool { return cmp.Or(msg.DiedIn, l.Queue) != l.Queue })
	row := func(diedIn, key, title, failure string, cells ...string) {
		if isShared {
			cells = append(cells, diedIn)
		}
		if hasFailures {
			cells = append(cells, key)
			if hasTitles {
				cells = append(cells, title)
			}
			cells = append(cells, failure)
		}
		for i, cell := range cells {
			cells[i] = cmp.Or(display.Printable(cell), "-")
		}
		fmt.Fprintln(table, strings.Join(cells, "\t"))
	}
	row("DIED IN", "KEY", "TITLE", "LATEST FAILURE", "LETTER", "DIED (UTC)", "REASON", "BYTES", "KIND", "ID")
	for _, msg := range l.Messages {
		died := ""
		if msg.DiedAt != 0 {
			died = time.UnixMilli(int64(msg.DiedAt)).UTC().Format(time.DateTime)
		}
		reason := msg.Reason
		if msg.IsExpired {
			reason += "+expired"
		}
		row(msg.DiedIn, msg.Key, msg.Title, msg.LatestFailure, msg.Name, died, reason, strconv.Itoa(msg.Bytes), msg.Kind, msg.MessageID)
	}
	return table.Flush()
}
