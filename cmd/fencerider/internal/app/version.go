package app

import (
	"cmp"
	"runtime/debug"
	"slices"
	"strings"

	"github.com/starintel/fencerider/fence/failpoint"
)

// givenVersion is set by the linker in the Dockerfile, where Go has no repository to take the version from.
var givenVersion string

// Version returns the version of this build.
func Version() string {
	v := cmp.Or(givenVersion, "devel")
	if info, ok := debug.ReadBuildInfo(); ok {
		if info.Main.Version != "" && info.Main.Version != "(devel)" {
			v = info.Main.Version
		}
		// A build for tests that guards nothing must be recognizable.
		gateOff := func(s debug.BuildSetting) bool { return s.Key == "-tags" && strings.Contains(s.Value, "gateoff") }
		if slices.ContainsFunc(info.Settings, gateOff) {
			v += "+gateoff"
		}
	}
	if failpoint.Enabled {
		v += "+failpoints"
	}
	return v
}
