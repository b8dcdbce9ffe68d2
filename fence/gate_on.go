//go:build !gateoff

package fence

import "github.com/starintel/fencerider/leaseclient"

// gateOff is false in normal builds. The gateoff build tag sets it to true, to show that the
// fencing tests fail without fencing.
const gateOff = false

// acceptUnchecked is a stub that is never called. Only builds with the gateoff tag use it.
func (c *Coordinator) acceptUnchecked(leaseclient.Ref, []leaseclient.Commit) []*Accepted { return nil }
