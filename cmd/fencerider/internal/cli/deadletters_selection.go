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
	cmd.Flags().StringArrayVar(&c.ids, "id", nil,
		"select a message by its `ID` or first column in 'dead-letters list', or by its job's digest; can be repeated")
}

func (c *selectionFlags) addDeadQueue(cmd *cobra.Command) {
	cmd.Flags().StringVar(&c.deadQueue, deadQueueFlag, "",
		"custom dead-letter `queue` to use instead of QUEUE.dead; it may be shared with other job queues")
}

func (c *selectionFlags) addFilters(cmd *cobra.Command) {
	flags := cmd.Flags()
	flags.StringArrayVar(&c.since, "since", nil, "only messages dead-lettered since this `time`, such as 2h (ago) or '2026-12-09 18:00Z'")
	flags.StringArrayVar(&c.until, "until", nil, "only messages dead-lettered until this `time`, in the same formats as --since")
	flags.StringArrayVar(&c.kind, "kind", nil, "only jobs of this `kind` (message type or task name); * matches any characters")
	flags.StringArrayVar(&c.failure, "error", nil,
		"only jobs whose latest error contains this `text`, ignoring case; searches the latest 2,500 rejections")
}

// isGiven reports whether any selection flag was passed, even with an empty value.
func (c *selectionFlags) isGiven(cmd *cobra.Command) bool {
	return slices.ContainsFunc(slices.Concat(filterFlags, []string{"id", deadQueueFlag}), cmd.Flags().Changed)
}

// parse validates the selection flags and builds the filter. Empty values are refused, so that an
// unset shell variable can't accidentally select all messages.
func (c *selectionFlags) parse(cmd *cobra.Command, now time.Time) (err error) {
	if cmd.Flags().Changed("id") && slices.ContainsFunc(filterFlags, cmd.Flags().Changed) {
		return usage.Errorf("--id cannot be combined with --since, --until, --kind or --error")
	}
	if cmd.Flags().Changed(deadQueueFlag) {
		if err := rabbitmq.CheckQueueName(strings.TrimSpace(c.deadQueue)); err != nil {
			return usage.Errorf("--%s: %w", deadQueueFlag, err)
		}
	}
	for i, values := range [][]string{c.since, c.until, c.kind, c.failure} {
		switch {
		case len(values) > 1:
			return usage.Errorf("--%s was given %d times, but takes only one value", filterFlags[i], len(values))
		case cmd.Flags().Changed(filterFlags[i]) && strings.TrimSpace(strings.Join(values, "")) == "":
			return usage.Errorf("--%s must not be empty", filterFlags[i])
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
		return at, usage.Errorf("%s is ambiguous, because messages are listed in UTC and this machine uses another time zone; "+
			"end the time with Z or an offset such as +02:00", flag)
	}
	printf(cmd.ErrOrStderr(), "%s is %s UTC\n", flag, at.UTC().Format(time.DateTime))
	return at, nil
}
