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

// Listing is the result of [Scan.List]: the dead-lettered messages of one job queue, in queue
// order.
type Listing struct {
	Queue    string    `json:"queue"`
	Messages []Message `json:"dead_letters"`
	// JournalAnswered is set if the failure journal could be read. Otherwise the messages have no
	// keys or failures.
	JournalAnswered bool `json:"journal_answered"`

	// isFiltered is set if a filter was applied, so that the listing may omit messages.
	isFiltered bool
}

// Print writes the listing as a table. The column for the source queue appears only if a message
// was dead-lettered from another queue. The failure and title columns appear only if some message
// has a value for them.
func (l Listing) Print(w io.Writer) error {
	if len(l.Messages) == 0 {
		none := "no dead-lettered messages"
		if l.isFiltered {
			none = "no dead-lettered message matches the filters"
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
	row("SOURCE QUEUE", "KEY", "TITLE", "LATEST FAILURE", "LETTER", "DEAD-LETTERED (UTC)", "REASON", "BYTES", "KIND", "ID")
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
