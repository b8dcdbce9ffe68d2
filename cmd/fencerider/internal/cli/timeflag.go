package cli

import (
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/starintel/fencerider/cmd/fencerider/internal/usage"
	"github.com/starintel/fencerider/config"
)

// parseTimeFlag reads a past time: how long before now it was, or a day, a time of day, or both. A time without a zone has that of
// now. The result is zero for an empty text.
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
	return time.Time{}, usage.Errorf("%s must be a time such as 2026-12-09T12:00:00Z, '2026-12-09 18:00' or yesterday, or how long ago, such as 1h or 2d", flag)
}

// looksLikeMonths matches a time that [parseAgo] reads as minutes, although it may mean months.
var looksLikeMonths = regexp.MustCompile(`^\s*\d+ ?M(?: ago)?\s*$`)

// parseStatusPageTime reads a time as the status page shows it: in UTC, and without its year.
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

// parseAgo reads what a setting takes, or a number of weeks. The word "ago" may follow.
func parseAgo(text string) (time.Duration, bool) {
	text = strings.TrimSuffix(strings.ToLower(text), " ago")
	if match := inWeeks.FindStringSubmatch(text); match != nil {
		weeks, _ := strconv.Atoi(match[1]) // the pattern admits only digits
		return time.Duration(weeks) * 7 * 24 * time.Hour, true
	}
	ago, err := config.ParseDuration(text)
	return ago, err == nil && ago >= 0
}

// dayTimeZonePattern splits a text in upper case into a day, a time of day, and a zone.
var dayTimeZonePattern = regexp.MustCompile(`^(.*?)` +
	`(?:(?:^|T|,? )(\d{1,2}:\d\d(?::\d\d(?:[.,]\d+)?)?(?: ?[AP]M)?|\d{1,2} ?[AP]M))?` +
	` ?(Z|UTC|GMT|[+-]\d\d:?\d\d)?$`)

// parseDateTime reads a day, a time of day, or both. A time of day alone is its latest occurrence.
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

// atTimeOfDay returns a time of day on a day, in the day's zone.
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

// parseDay returns the beginning of a day. A weekday, or a date without a year, is its latest occurrence. There is no layout for
// 01/02/2027, which is January for some people and February for others.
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

// parseAny reads a time by the first layout that fits.
func parseAny(text string, zone *time.Location, layouts ...string) (time.Time, bool) {
	for _, layout := range layouts {
		if at, err := time.ParseInLocation(layout, text, zone); err == nil {
			return at, true
		}
	}
	return time.Time{}, false
}
