package config

import (
	"reflect"
	"slices"
	"strings"
	"time"
)

// normalize converts a value, as a user might type it, to the form that the parser expects. It
// trims spaces and surrounding quotes (which container env files don't strip), converts units, and
// lowercases choices, booleans and "off". Secrets are returned unchanged.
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
		// Drop empty elements, such as the one after a trailing comma.
		return strings.Join(slices.DeleteFunc(parts, func(p string) bool { return p == "" }), ",")
	case strings.EqualFold(value, "off"):
		return "off"
	}
	return f.normalizeChoice(value)
}

// unquote trims white space and one pair of surrounding quotes from value.
func unquote(value string) string {
	value = strings.TrimSpace(value)
	if n := len(value); n >= 2 && (value[0] == '"' || value[0] == '\'') && value[n-1] == value[0] {
		return strings.TrimSpace(value[1 : n-1])
	}
	return value
}

// normalizeBool converts yes, no, on and off to "true" or "false".
func normalizeBool(value string) string {
	switch strings.ToLower(value) {
	case "yes", "y", "on":
		return "true"
	case "no", "n", "off":
		return "false"
	}
	return strings.ToLower(value)
}

// normalizeChoice returns the allowed value that matches value, ignoring case. If none matches, it
// returns value unchanged.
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

// choiceProblem returns an error message that lists the allowed values if v is not one of them.
// Otherwise it returns "".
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
