package cli

import (
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/starintel/fencerider/cmd/fencerider/internal/usage"
	"github.com/starintel/fencerider/config"
)

// parseTimeFlag parses a flag value that specifies a time in the past. The value is either a
// duration before now, or a date, a time of day, or both. A time without a zone is interpreted in
// now's zone. Empty text yields the zero time.
func parseTimeFlag(flag, text string, now time.Time) (time.Time, error) {
	text = strings.Join(strings.Fields(text), " ")
	if text == "" {
		return time.Time{}, nil
	}
	if ago, ok := parseAgo(text); ok {
		return now.Add(-ago), nil
	}
	if at, ok := parseStatusPageTime(text, now); ok {
		return at, nil
	}
	if at, ok := parseDateTime(strings.ToUpper(text), now); ok {
		return at, nil
	}
	return time.Time{}, usage.Errorf("%s must be a time such as 2026-12-09T12:00:00Z, '2026-12-09 18:00' or yesterday, "+
		"or an age such as 1h or 2d", flag)
}

// looksLikeMonths matches a duration such as "3M", which [parseAgo] treats as minutes although the
// user may mean months.
var looksLikeMonths = regexp.MustCompile(`^\s*\d+ ?M(?: ago)?\s*$`)

// parseStatusPageTime parses a time in the status page's format, which is in UTC and omits the
// year.
func parseStatusPageTime(text string, now time.Time) (time.Time, bool) {
	for _, year := range []int{now.UTC().Year(), now.UTC().Year() - 1} {
		at, err := time.Parse(time.DateTime, strconv.Itoa(year)+"-"+text)
		if err == nil && !at.After(now) {
			return at, true
		}
	}
	return time.Time{}, false
}

var inWeeks = regexp.MustCompile(`^(\d{1,3}) ?(?:w|weeks?)$`)

// parseAgo parses a duration in the syntax of the settings, or a number of weeks, optionally
// followed by "ago".
func parseAgo(text string) (time.Duration, bool) {
	text = strings.TrimSuffix(strings.ToLower(text), " ago")
	if match := inWeeks.FindStringSubmatch(text); match != nil {
		weeks, _ := strconv.Atoi(match[1]) // The pattern matches only digits, so this can't fail.
		return time.Duration(weeks) * 7 * 24 * time.Hour, true
	}
	ago, err := config.ParseDuration(text)
	return ago, err == nil && ago >= 0
}

// dayTimeZonePattern splits uppercase text into a date, a time of day and a time zone, each of
// which may be empty.
var dayTimeZonePattern = regexp.MustCompile(`^(.*?)` +
	`(?:(?:^|T|,? )(\d{1,2}:\d\d(?::\d\d(?:[.,]\d+)?)?(?: ?[AP]M)?|\d{1,2} ?[AP]M))?` +
	` ?(Z|UTC|GMT|[+-]\d\d:?\d\d)?$`)

// parseDateTime parses a date, a time of day, or both. A time of day without a date means its most
// recent occurrence.
func parseDateTime(text string, now time.Time) (time.Time, bool) {
	if day, ok := parseDay(text, now); ok {
		return day, true
	}
	match := dayTimeZonePattern.FindStringSubmatch(text)
	if match == nil {
		return time.Time{}, false
	}
	dayText := match[1]
	clockText := strings.ReplaceAll(match[2], " ", "")
	zoneText := match[3]

	if zoneText != "" {
		zone, ok := parseZone(zoneText)
		if !ok {
			return time.Time{}, false
		}
		now = now.In(zone)
	}
	if clockText == "" {
		return parseDay(dayText, now)
	}
	clock, ok := parseAny(clockText, time.UTC, "15:04", "15:04:05", "3PM", "3:04PM", "3:04:05PM")
	if !ok {
		return time.Time{}, false
	}
	if dayText != "" {
		day, ok := parseDay(dayText, now)
		return atTimeOfDay(day, clock), ok
	}
	if today := atTimeOfDay(now, clock); !today.After(now) {
		return today, true
	}
	return atTimeOfDay(now.AddDate(0, 0, -1), clock), true
}

// atTimeOfDay combines the date and time zone of day with the time of day of clock.
func atTimeOfDay(day, clock time.Time) time.Time {
	return time.Date(day.Year(), day.Month(), day.Day(), clock.Hour(), clock.Minute(), clock.Second(), clock.Nanosecond(), day.Location())
}

func parseZone(text string) (*time.Location, bool) {
	if text == "UTC" || text == "GMT" {
		return time.UTC, true
	}
	at, ok := parseAny(text, time.UTC, "Z07:00", "Z0700")
	return at.Location(), ok
}

// parseDay parses a date and returns midnight at its start. A weekday, or a date without a year,
// means its most recent occurrence. Dates such as 01/02/2027 aren't accepted, because the order of
// day and month is ambiguous.
func parseDay(text string, now time.Time) (time.Time, bool) {
	today := atTimeOfDay(now, time.Time{})
	switch text {
	case "TODAY":
		return today, true
	case "YESTERDAY":
		return today.AddDate(0, 0, -1), true
	}
	for ago := range 7 {
		day := today.AddDate(0, 0, -ago)
		if name := strings.ToUpper(day.Weekday().String()); text == name || text == name[:3] {
			return day, true
		}
	}

	text = strings.ReplaceAll(text, ",", "")
	zone := now.Location()
	if day, ok := parseAny(text, zone, "2006-1-2", "2006/1/2", "2.1.2006", "2 Jan 2006", "2 January 2006", "Jan 2 2006", "January 2 2006"); ok {
		return day, true
	}
	date, ok := parseAny(text, zone, "2 Jan", "2 January", "Jan 2", "January 2")
	day := time.Date(now.Year(), date.Month(), date.Day(), 0, 0, 0, 0, zone)
	if day.After(now) {
		day = day.AddDate(-1, 0, 0)
	}
	return day, ok
}

// parseAny parses text with the first of the layouts that matches.
func parseAny(text string, zone *time.Location, layouts ...string) (time.Time, bool) {
	for _, layout := range layouts {
		if at, err := time.ParseInLocation(layout, text, zone); err == nil {
			return at, true
		}
	}
	return time.Time{}, false
}
