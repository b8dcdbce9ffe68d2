package config

import (
	"reflect"
	"slices"
	"strings"
	"time"
)

// normalize normalizes a value as people type it. It trims spaces and the quotes that a container's env file
// leaves in place, converts units, and puts choices, booleans and "off" in lower case. A secret stays
// exactly as it is.
func (f field) normalize(value string) string {
	t := reflect.TypeFor[Config]().Field(f.index).Type
	if t == reflect.TypeFor[Secret]() {
		return value
	}
	value = unquote(value)
	if f.component {
		value = strings.ToLower(value)
	}
	switch {
	case t == reflect.TypeFor[time.Duration]():
		return normalizeDuration(value)
	case strings.HasSuffix(f.name, "_BYTES"):
		return normalizeBytes(value)
	case t.Kind() == reflect.Int:
		return stripDigitSeparators(value)
	case t.Kind() == reflect.Bool:
		return normalizeBool(value)
	case t.Kind() == reflect.Slice:
		parts := strings.Split(value, ",")
		for i, p := range parts {
			parts[i] = f.normalizeChoice(unquote(p))
		}
		// Ignore empty elements, as after a trailing comma.
		return strings.Join(slices.DeleteFunc(parts, func(p string) bool { return p == "" }), ",")
	case strings.EqualFold(value, "off"):
		return "off"
	}
	return f.normalizeChoice(value)
}

// unquote cuts white space and one pair of quotes around a value.
func unquote(value string) string {
	value = strings.TrimSpace(value)
	if n := len(value); n >= 2 && (value[0] == '"' || value[0] == '\'') && value[n-1] == value[0] {
		return strings.TrimSpace(value[1 : n-1])
	}
	return value
}

// normalizeBool converts yes, no, on and off to the booleans that the parser knows.
func normalizeBool(value string) string {
	switch strings.ToLower(value) {
	case "yes", "y", "on":
		return "true"
	case "no", "n", "off":
		return "false"
	}
	return strings.ToLower(value)
}

// normalizeChoice returns the choice that a value means, whatever its letter case; a value that is
// none of them stays as it is.
func (f field) normalizeChoice(value string) string {
	for _, c := range f.choices {
		if strings.EqualFold(c, value) {
			return c
		}
	}
	if strings.EqualFold(value, "warning") && slices.Contains(f.choices, "warn") {
		return "warn"
	}
	return value
}

// choiceProblem lists the allowed values if v is not among them. Otherwise it returns "".
func (f field) choiceProblem(v reflect.Value) string {
	if len(f.choices) == 0 {
		return ""
	}
	values := []string{v.String()}
	if v.Kind() == reflect.Slice {
		values, _ = v.Interface().([]string)
	}
	for _, s := range values {
		if !slices.Contains(f.choices, s) {
			last := len(f.choices) - 1
			return "must be " + strings.Join(f.choices[:last], ", ") + " or " + f.choices[last]
		}
	}
	return ""
}
