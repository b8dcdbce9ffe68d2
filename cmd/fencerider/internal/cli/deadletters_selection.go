package cli

import (
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/starintel/fencerider/cmd/fencerider/internal/deadletters"
	"github.com/starintel/fencerider/cmd/fencerider/internal/setup/rabbitmq"
	"github.com/starintel/fencerider/cmd/fencerider/internal/usage"
)

// selectionFlags holds the flags that select dead-lettered messages.
type selectionFlags struct {
	ids       []string
	deadQueue string
	// Each filter flag accepts one value. The values are collected in slices so that
	// [selectionFlags.parse] can refuse a repeated flag, which would otherwise silently override
	// the first.
	since, until, kind, failure []string
	// filter is set by [selectionFlags.parse].
	filter deadletters.Filter
}

var filterFlags = []string{"since", "until", "kind", "error"}

func (c *selectionFlags) addIDs(cmd *cobra.Command) {
	cmd.Flags().StringArrayVar(&c.ids, "id", nil, "only the letter with this `ID` or LETTER in the list, or with this job's digest; may be repeated")
}

func (c *selectionFlags) addDeadQueue(cmd *cobra.Command) {
	cmd.Flags().StringVar(&c.deadQueue, deadQueueFlag, "", "`queue` that has the dead letters, perhaps also those of other queues, in place of QUEUE.dead")
}

func (c *selectionFlags) addFilters(cmd *cobra.Command) {
	flags := cmd.Flags()
	flags.StringArrayVar(&c.since, "since", nil, "only letters that have died since this `time`, such as 2h or '2026-12-09 18:00Z'")
	flags.StringArrayVar(&c.until, "until", nil, "only letters that have died until this `time`")
	flags.StringArrayVar(&c.kind, "kind", nil, "only letters of this `kind`; * stands for any characters")
	flags.StringArrayVar(&c.failure, "error", nil, "only letters whose latest failure has this `text`, in any case")
}

// isGiven reports whether any selection flag was passed, even with an empty value.
func (c *selectionFlags) isGiven(cmd *cobra.Command) bool {
	return slices.ContainsFunc(slices.Concat(filterFlags, []string{"id", deadQueueFlag}), cmd.Flags().Changed)
}

// parse validates the selection flags and builds the filter. Empty values are refused, so that an
// unset shell variable can't accidentally select all messages.
func (c *selectionFlags) parse(cmd *cobra.Command, now time.Time) (err error) {
	if cmd.Flags().Changed("id") && slices.ContainsFunc(filterFlags, cmd.Flags().Changed) {
		return usage.Errorf("name either --id or filters")
	}
	if cmd.Flags().Changed(deadQueueFlag) {
		if err := rabbitmq.CheckQueueName(strings.TrimSpace(c.deadQueue)); err != nil {
			return usage.Errorf("--%s: %w", deadQueueFlag, err)
		}
	}
	for i, values := range [][]string{c.since, c.until, c.kind, c.failure} {
		switch {
		case len(values) > 1:
			return usage.Errorf("--%s is given %d times, and takes one value", filterFlags[i], len(values))
		case cmd.Flags().Changed(filterFlags[i]) && strings.TrimSpace(strings.Join(values, "")) == "":
			return usage.Errorf("--%s is empty", filterFlags[i])
		}
	}

	f := deadletters.Filter{Kind: strings.Join(c.kind, ""), Error: strings.Join(c.failure, "")}
	if f.Since, err = parseDeadLetterTime(cmd, "--since", strings.Join(c.since, ""), now); err != nil {
		return err
	}
	if f.Until, err = parseDeadLetterTime(cmd, "--until", strings.Join(c.until, ""), now); err != nil {
		return err
	}
	if f.Since.After(f.Until) && !f.Until.IsZero() {
		return usage.Errorf("--since is after --until")
	}
	c.filter = f
	return nil
}

// parseDeadLetterTime parses a time like [parseTimeFlag], and prints it in UTC to standard error.
// It refuses a time without a zone unless the local zone is UTC. Such a time would be ambiguous,
// because `dead-letters list` prints UTC while other commands accept local times.
func parseDeadLetterTime(cmd *cobra.Command, flag, text string, now time.Time) (time.Time, error) {
	if text == "" {
		return time.Time{}, nil
	}
	at, err := parseTimeFlag(flag, text, now)
	if err != nil {
		return at, err
	}
	if at.Unix() < 0 {
		return at, usage.Errorf("%s is before 1970", flag) // The zero time would disable the filter.
	}
	if inUTC, _ := parseTimeFlag(flag, text, now.UTC()); !inUTC.Equal(at) {
		return at, usage.Errorf("the list shows UTC, and this machine has another time; end %s with Z, or with an offset such as +02:00", flag)
	}
	printf(cmd.ErrOrStderr(), "%s is %s UTC\n", flag, at.UTC().Format(time.DateTime))
	return at, nil
}
