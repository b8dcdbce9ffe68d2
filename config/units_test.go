package config

import (
	"strings"
	"testing"
	"time"
)

func TestUnitsAreNormalized(t *testing.T) {
	for typed, want := range map[string]string{
		"LOG_MAX_BYTES=8MiB": "8388608", "LOG_MAX_BYTES=8 mi": "8388608", "LOG_MAX_BYTES=1.5MB": "1500000", "LOG_MAX_BYTES=64k": "64000",
		"LOG_MAX_BYTES=2048 bytes": "2048", "LOG_MAX_BYTES=1,048,576": "1048576", "LOG_MAX_BYTES=010KiB": "10240", "LOG_MAX_ENTRIES=20_000": "20000",
		"RETRY_WINDOW=1.5d": "36h0m0s", "RETRY_WINDOW=1 hour 30 Min": "1h30m0s", "LEND_WAIT=500 MS": "500ms",
		"OPERATION_CLASSES=default, Nightly": "default,nightly", "LEASE_TENANT_ID=Acme": "acme",
	} {
		name, _, _ := strings.Cut(typed, "=")
		if c, err := Load(minimalEnv(Prefix + typed)); err != nil || !strings.Contains(c.Effective(), name+"="+want+"\n") {
			t.Errorf("%s is not read as %s: %v", typed, want, err)
		}
	}
	for typed, want := range map[string]string{
		"LOG_MAX_BYTES=1,5MB": "such as", "LOG_MAX_BYTES=2048.000": "such as", "LOG_MAX_BYTES=8Mbit": "such as", "LOG_MAX_BYTES=99999999999TiB": "such as",
		"LOG_MAX_BYTES=2GiB": "must be between", "LOG_MAX_ENTRIES=1,5": "a number", "LEND_WAIT=30": "such as", "RETRY_WINDOW=1 month": "such as",
		"LEASE_TENANT_ID=${TENANT}": "was not expanded",
	} {
		if _, err := Load(minimalEnv(Prefix + typed)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v; want %q", typed, err, want)
		}
	}
}

func FuzzUnitsPreserveGoDurations(f *testing.F) {
	f.Add("1h.5m3µs")
	f.Fuzz(func(t *testing.T, text string) {
		normalizeBytes(text)
		got, _ := time.ParseDuration(normalizeDuration(text))
		if want, err := time.ParseDuration(text); err == nil && got != want {
			t.Errorf("%q is %v, want %v", text, got, want)
		}
	})
}
