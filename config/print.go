package config

import (
	"encoding/json"
	"fmt"
	"reflect"
	"strings"
)

// displayValue formats the value of a setting for output, with secrets redacted.
func displayValue(v reflect.Value) string {
	switch x := v.Interface().(type) {
	case []string:
		return strings.Join(x, ",")
	default:
		return fmt.Sprint(x)
	}
}

// Table returns a Markdown table that documents all settings.
func Table() string {
	var b strings.Builder
	b.WriteString("| variable | default | meaning |\n|---|---|---|\n")
	for _, f := range fields() {
		def := "none"
		if f.def != "" {
			def = "`" + f.def + "`"
		}
		doc := f.doc
		if f.min != "" {
			doc += fmt.Sprintf(" (%s to %s)", f.min, f.max)
		}
		if f.required {
			doc += ". Required"
		}
		if f.file {
			doc += fmt.Sprintf(". Also as `%s_FILE`", f.name)
		}
		fmt.Fprintf(&b, "| `%s` | %s | %s |\n", f.name, def, strings.ReplaceAll(doc, "|", `\|`))
	}
	return b.String()
}

// Effective returns the effective configuration, one variable per line. Copying a line into an env
// file must not change the sidecar's behavior. Some settings behave differently when they are
// explicitly set to their default, so while they are unset, they are printed with an explanatory
// comment and an empty value.
func (c *Config) Effective() string {
	var b strings.Builder
	v := reflect.ValueOf(*c)
	for _, f := range fields() {
		value := displayValue(v.Field(f.index))
		if inForce := c.describeUnset(f.name); inForce != "" {
			fmt.Fprintf(&b, "# %s is not set: %s\n", f.name, inForce)
			value = ""
		}
		fmt.Fprintf(&b, "%s=%s\n", f.name, value)
	}
	return b.String()
}

// describeUnset describes the effective limit of an unset setting whose default value alone would
// be misleading. For all other settings, it returns "".
func (c *Config) describeUnset(variable string) string {
	switch name := strings.TrimPrefix(variable, Prefix); {
	case c.IsSet(name):
	case name == "JOB_TIMEOUT" && !c.IsJobTimeoutSet():
		return fmt.Sprintf("the timeout is %v for jobs whose policy rule has yield_after (which the key field implies), "+
			"and %v for other jobs",
			c.MaxLifetimeCeiling, c.CappedJobTimeout())
	case name == "LEND_HOLD" && !c.IsJobTimeoutSet():
		return "it is an alias of " + Prefix + "JOB_TIMEOUT"
	case name == "EFFECT_MAX_BYTES":
		return fmt.Sprintf("the limit is %d bytes for documents, and up to 16 MiB for messages", c.EffectMax)
	case name == "COUCH_MAX_BODY_BYTES":
		return fmt.Sprintf("the limit is %d bytes or a third of the memory budget, whichever is smaller", c.CouchMaxBody)
	}
	return ""
}

// JSON returns the effective configuration as a JSON object, with secrets redacted.
func (c *Config) JSON() ([]byte, error) {
	out := make(map[string]string)
	v := reflect.ValueOf(*c)
	for _, f := range fields() {
		out[f.name] = displayValue(v.Field(f.index))
	}
	return json.MarshalIndent(out, "", "  ")
}

// Example returns a sample env file that lists every setting, commented out, with its help text and
// default.
func Example() string {
	var b strings.Builder
	b.WriteString("# Fencerider settings. To override a default, uncomment the line and change the value.\n")
	for _, f := range fields() {
		fmt.Fprintf(&b, "\n# %s", f.doc)
		if f.min != "" {
			fmt.Fprintf(&b, " (%s to %s)", f.min, f.max)
		}
		fmt.Fprintf(&b, "\n#%s=%s\n", f.name, f.def)
	}
	return b.String()
}
