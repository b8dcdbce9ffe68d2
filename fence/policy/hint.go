package policy

import (
	"strings"

	"github.com/starintel/fencerider/leaseclient"
)

// Hint returns the line of the policy that would let a refused write pass; empty for none. The write has named no lease.
// There is no hint unless the worker has a job, and none beside a lost job, whose writes the fence exists to refuse.
func (p *Policy) Hint(d Decision, refusal error, h Hand, creates bool) string {
	if p == nil || d.Rule == "" || h.Lost || !h.Leased && !h.Unleased {
		return ""
	}
	code := leaseclient.CodeOf(refusal)
	foreign := code == leaseclient.CodeLost && d.Verdict == Fenced && !d.OnWrite && !h.OfTarget
	denied := code == leaseclient.CodePolicyDenied && d.Verdict != Fenced
	keyless := namesNothing(refusal)
	section, _, _ := strings.Cut(d.Rule, ".")
	switch {
	case code == leaseclient.CodeLockMismatch && !d.Shared:
		return "`locks: shared` in " + d.Rule
	case h.Unleased && !p.PassesUnleased() && (keyless || !h.Leased && (foreign || denied && d.Verdict == InHand)):
		return "`" + unleasedKey + ": pass` at the top of the file"
	case foreign:
		return "`acquire: on_write` in " + d.Rule
	case keyless && creates:
		return "`unidentified: pass` in " + d.Rule
	case denied:
		return "`fence: off` in a new first rule of " + section + ".rules that matches only such writes"
	}
	return ""
}
