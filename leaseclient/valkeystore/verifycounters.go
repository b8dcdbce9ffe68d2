package valkeystore

import (
	"context"
	"fmt"
	"strconv"

	"github.com/starintel/fencerider/leaseclient"
)

// registryPageSize is how many entries of the registry are read at once.
const registryPageSize = 500

// Prove implements [leaseclient.Prover].
func (s *Store) Prove(ctx context.Context, progress func(p leaseclient.Proof)) (leaseclient.Proof, error) {
	var p leaseclient.Proof
	if s.opts.Registry == nil {
		return p, nil
	}
	start := s.opts.Clock.Boot()
	var state verifyState
	defer func() {
		if state.raised > 0 {
			s.alertHealed(call{op: "prove"},
				"the fencing token counters of %d keys were behind the registry, and have been raised", state.raised)
		}
	}()
	err := s.eachRegistered(ctx, "prove", "", func(page []leaseclient.Registered, _ string) error {
		for _, e := range page {
			if err := s.verifyCounter(ctx, e, &state); err != nil {
				return err
			}
			p.Proved++
		}
		p.Took = s.opts.Clock.Boot() - start
		if progress != nil {
			progress(p)
		}
		return nil
	})
	return p, err
}

// eachRegistered calls f for each page of registry entries, starting at the cursor after. It also
// passes f the cursor of the next page, which is empty on the last page.
func (s *Store) eachRegistered(ctx context.Context, op, after string, f func(page []leaseclient.Registered, next string) error) error {
	for {
		page, next, err := s.opts.Registry.Page(ctx, after, registryPageSize)
		if err != nil {
			return unavailable(op, fmt.Errorf("read the registry: %w", err))
		}
		if err := f(page, next); err != nil || next == "" {
			return err
		}
		after = next
	}
}

// verifyState is the state that [Store.Prove] carries from one lock to the next.
type verifyState struct {
	// history is the Valkey history ID that was seen before the registry was read. The script uses
	// it to detect a restart or failover since that read.
	history string
	// raised counts the locks whose token counter was behind the registry and had to be raised.
	raised int
}

// verifyCounter verifies the counter of one lock against its registry entry.
func (s *Store) verifyCounter(ctx context.Context, e leaseclient.Registered, state *verifyState) error {
	const op = "prove"
	for range maxRegistryChecks {
		a, err := s.do(ctx, call{
			op: op, script: scripts.prove, lockKey: e.Identity.LockKey(), identity: e.Identity,
			args: func(*layout, int) []string {
				args := append(identityArgs(e.Identity),
					s.registryMode(), state.history, strconv.FormatUint(e.Highest(), 10), strconv.FormatUint(e.RevokedThrough, 10),
					s.retention(s.opts.Policy.MaxLifetimeCeiling))
				return append(args, e.Requests...)
			},
		})
		if err != nil {
			return err
		}
		switch a.code {
		case "proved":
			v := a.reader()
			if v.unsigned() < e.Highest() {
				state.raised++
			}
			if v.text() == "voided" {
				refusal := &leaseclient.RegistryError{Known: e, Token: e.RevokedThrough}
				s.alertHealed(call{op: op, identity: e.Identity},
					"a lease that had already ended reappeared in Valkey, and was invalidated (%v)", refusal)
			}
			return nil
		case "unproved":
			state.history = a.first()
			if e, err = s.opts.Registry.Lookup(ctx, e.Identity); err != nil {
				return unavailable(op, fmt.Errorf("look up the key in the registry: %w", err))
			}
		case "regressed":
			return s.recheckCounter(ctx, op, e.Identity, e.Highest(), a.first())
		default:
			return outcomeUnknown(op, fmt.Errorf("unexpected reply %q from a Valkey script", a.code))
		}
	}
	return unavailable(op, errRestarts)
}
