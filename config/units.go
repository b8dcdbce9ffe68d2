package config

import (
	"math/big"
	"regexp"
	"strings"
	"time"
)

var (
	sizePattern     = regexp.MustCompile(`^(\d{1,19}(?:\.\d{1,9})?)[\s\pZ]*(?:([kmgt])(i?))?(?:b|bytes?)?$`)
	durationPattern = regexp.MustCompile(`([\d.]+)[\s\pZ]*(\pL+)[\s\pZ]*`)
	// groupedDigits matches an integer with thousands separators. A dot isn't accepted as a
	// separator, because "1.000" could also be the decimal number 1.
	groupedDigits = regexp.MustCompile(`^[1-9]\d{0,2}(?:[_,\pZ]\d{3})+$`)
	noDigit       = regexp.MustCompile(`\D`)
)

// stripDigitSeparators converts "10_000" and "10,000" to "10000". Any other input is returned
// unchanged.
func stripDigitSeparators(value string) string {
	if groupedDigits.MatchString(value) {
		return noDigit.ReplaceAllString(value, "")
	}
	return value
}

// normalizeBytes converts a size such as "8MiB" to a number of bytes. As in Kubernetes, units like
// M and MB are powers of 1000, and units like Mi and MiB are powers of 1024. Input that isn't a
// size is returned unchanged.
func normalizeBytes(value string) string {
	m := sizePattern.FindStringSubmatch(strings.ToLower(value))
	if m == nil || m[2] == "" && strings.Contains(m[1], ".") {
		return stripDigitSeparators(value)
	}
	n, _ := new(big.Rat).SetString(m[1])
	step := big.NewRat(1000, 1)
	if m[3] != "" {
		step.SetInt64(1024)
	}
	for range strings.Index(" kmgt", m[2]) {
		n.Mul(n, step)
	}
	return n.FloatString(0)
}

// ParseDuration parses a duration in any format that the settings accept, such as "90s", "5 min" or
// "2d".
func ParseDuration(value string) (time.Duration, error) {
	return time.ParseDuration(normalizeDuration(value))
}

// normalizeDuration converts a duration such as "5 min" or "2d" to the format that
// [time.ParseDuration] accepts.
func normalizeDuration(value string) string {
	return durationPattern.ReplaceAllStringFunc(strings.ToLower(value), func(part string) string {
		m := durationPattern.FindStringSubmatch(part)
		switch number, unit := m[1], m[2]; unit {
		case "msec", "millisecond", "milliseconds":
			return number + "ms"
		case "sec", "secs", "second", "seconds", "min", "mins", "minute", "minutes", "hr", "hrs", "hour", "hours":
			return number + unit[:1]
		case "d", "day", "days":
			if days, ok := new(big.Rat).SetString(number); ok {
				return days.Mul(days, big.NewRat(24, 1)).FloatString(9) + "h"
			}
		}
		return m[1] + m[2]
	})
}
