package app

import (
	"cmp"
	"runtime/debug"
	"slices"
	"strings"

	"github.com/starintel/fencerider/fence/failpoint"
)

// givenVersion is set through a linker flag in the Dockerfile, because the Docker build has no Git
// repository from which Go could derive the version.
var givenVersion string

// Version returns the version of this build.
func Version() string {
	v := cmp.Or(givenVersion, "devel")
	if info, ok := debug.ReadBuildInfo(); ok {
		if info.Main.Version != "" && info.Main.Version != "(devel)" {
			v = info.Main.Version
		}
		// A test build with the gateoff tag doesn't fence writes, so its version must make that
		// obvious.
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
