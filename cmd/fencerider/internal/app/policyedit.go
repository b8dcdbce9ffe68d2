package app

import (
	"context"
	"os"
	"slices"
	"time"

	"github.com/starintel/fencerider/fence/policy"
)

const (
	// maxReplaced bounds the digests of earlier policies that a sidecar remembers.
	maxReplaced = 16
	// editCheckTimeout bounds the wait for the policy file, whose disk may have stalled.
	editCheckTimeout = 500 * time.Millisecond
)

// recordReplacedPolicy records that one policy has replaced another. earlier is nil at the start.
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

// isPolicyEdited reports whether the policy file differs from the policy in force. It is false if the
// file cannot be read in time.
func (p *Parts) isPolicyEdited(ctx context.Context) bool {
	if p.PolicyFile == "" {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, editCheckTimeout)
	defer cancel()
	// Callers share one reading, so a stalled disk keeps only one goroutine.
	select {
	case read := <-p.editChecks.DoChan("", func() (any, error) { return p.policyFileDiffers(), nil }):
		return read.Val == true
	case <-ctx.Done():
		return false
	}
}

// policyFileDiffers reads no pipe, whose content the first reading has used up.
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
