package app

import (
	"context"
	"os"
	"slices"
	"time"

	"github.com/starintel/fencerider/fence/policy"
)

const (
	// maxReplaced limits how many digests of previous policies a sidecar remembers.
	maxReplaced = 16
	// editCheckTimeout limits how long isPolicyEdited waits to read the policy file, in case the
	// disk has stalled.
	editCheckTimeout = 500 * time.Millisecond
)

// recordReplacedPolicy remembers the digest of the policy earlier, which next has just replaced.
// earlier is nil when the first policy is loaded at startup.
func (p *Parts) recordReplacedPolicy(earlier, next *policy.Policy) {
	if earlier == nil {
		return
	}
	digests := slices.DeleteFunc(p.replacedPolicies(), func(d string) bool { return d == next.Digest() })
	if earlier.Digest() != next.Digest() {
		digests = append(digests, earlier.Digest())
	}
	p.replacedDigests.Store(new(digests[max(0, len(digests)-maxReplaced):]))
}

// replacedPolicies returns the digests of the policies that reloads have replaced.
func (p *Parts) replacedPolicies() []string {
	if digests := p.replacedDigests.Load(); digests != nil {
		return slices.Clone(*digests)
	}
	return nil
}

// isPolicyEdited reports whether the policy file on disk differs from the active policy. It returns
// false if the file can't be read within editCheckTimeout.
func (p *Parts) isPolicyEdited(ctx context.Context) bool {
	if p.PolicyFile == "" {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, editCheckTimeout)
	defer cancel()
	// Concurrent callers share one read of the file, so a stalled disk blocks only one goroutine.
	select {
	case read := <-p.editChecks.DoChan("", func() (any, error) { return p.policyFileDiffers(), nil }):
		return read.Val == true
	case <-ctx.Done():
		return false
	}
}

// policyFileDiffers reports whether the policy file's content differs from the active policy. It
// returns false for anything but a regular file, because a pipe's content was consumed when the
// policy was first loaded.
func (p *Parts) policyFileDiffers() bool {
	info, err := os.Stat(p.PolicyFile)
	if err != nil || !info.Mode().IsRegular() {
		return false
	}
	if info.Size() > policy.MaxBytes {
		return true
	}
	content, err := os.ReadFile(p.PolicyFile)
	return err == nil && policy.DigestOf(content) != p.Policy().Digest()
}
