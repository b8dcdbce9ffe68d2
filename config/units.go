package config

import (
	"math/big"
	"regexp"
	"strings"
	"time"
)

var (
	size = regexp.MustCompile(`^(\d{1,19}(?:\.\d{1,9})?)[\s\pZ]*(?:([kmgt])(i?))?(?:b|bytes?)?$`)
	span = regexp.MustCompile(`([\d.]+)[\s\pZ]*(\pL+)[\s\pZ]*`)
	// grouped matches an integer with thousands separators. A dot is no separator, because 1.000 may mean one.
	grouped = regexp.MustCompile(`^[1-9]\d{0,2}(?:[_,\pZ]\d{3})+$`)
	noDigit = regexp.MustCompile(`\D`)
)

// wholeNumber turns 10_000 and 10,000 into 10000. Any other text stays as it is.
func wholeNumber(value string) string {
	if grouped.MatchString(value) {
		return noDigit.ReplaceAllString(value, "")
	}
	return value
}

// inBytes turns a size into a number of bytes. As in Kubernetes, M and MB count in thousands, Mi and MiB in 1024. Any other
// text stays as it is.
func inBytes(value string) string {
	m := size.FindStringSubmatch(strings.ToLower(value))
	if m == nil || m[2] == "" && strings.Contains(m[1], ".") {
		return wholeNumber(value)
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

// ParseDuration reads a time as a setting does, such as "90s", "5 min" or "2d".
func ParseDuration(value string) (time.Duration, error) { return time.ParseDuration(goDuration(value)) }

// goDuration turns a time as people write it, such as "5 min" or "2d", into the form of [time.ParseDuration].
func goDuration(value string) string {
	return span.ReplaceAllStringFunc(strings.ToLower(value), func(part string) string {
		m := span.FindStringSubmatch(part)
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
