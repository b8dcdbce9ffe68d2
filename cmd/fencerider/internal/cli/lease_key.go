package cli

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/starintel/fencerider/cmd/fencerider/internal/app"
	"github.com/starintel/fencerider/config"
	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/leaseclient"
	"github.com/starintel/fencerider/proxy/api"
	"github.com/starintel/fencerider/proxy/control"
	"github.com/starintel/fencerider/proxy/why"
)

// keyComponent converts a key, written as it appears in a job or as {any:TEXT}, to the form that is
// stored in a lease identity.
func keyComponent(text string) string { return leaseclient.ComponentOf(leaseclient.ExpandTarget(text)) }

// refusesIdentity reports whether the lease API refused a request because an identity component was
// missing or invalid.
func refusesIdentity(f *api.Failure) bool {
	if f == nil || f.Code != leaseclient.CodeInvalid {
		return false
	}
	field, _, _ := strings.Cut(f.Msg, ":")
	return slices.Contains([]string{"tenant_id", "program_id", "target_namespace", "target_id", "actor_name"}, field)
}

// resolve completes a partial identity with the same search that `fencerider why` uses. Unless the
// search finds exactly one lock, it returns the given identity with only its key normalized. The
// search is available only on the control socket, not over TCP.
func (i *identityFlags) resolve(ctx context.Context, cl *control.Client) *identityFlags {
	found := *i
	found.TargetID = keyComponent(i.TargetID)
	if answer, _ := i.queryWhy(ctx, cl); len(answer.Locks) == 1 {
		found = identityFlags(answer.Locks[0].Identity)
	}
	return &found
}

// whyTimeout is how long to wait for the sidecar to answer a `why` query. The sidecar itself stops
// searching after 8 seconds.
const whyTimeout = 10 * time.Second

// queryWhy asks the local sidecar what it knows about the key. ok reports whether the sidecar
// answered.
func (i *identityFlags) queryWhy(ctx context.Context, cl *control.Client) (answer why.Answer, ok bool) {
	if cl.Socket == "" || i.TargetID == "" {
		return answer, false
	}
	ctx, cancel := context.WithTimeout(ctx, whyTimeout)
	defer cancel()
	status, raw, err := cl.Do(ctx, http.MethodPost, "/why", why.Question{Text: i.TargetID, Within: policy.Pattern(*i)})
	ok = err == nil && status == http.StatusOK && json.Unmarshal(raw, &answer) == nil
	return answer, ok
}

// foundNothing reports whether a lookup returned no result, and so might succeed with a derived
// form of its key. An invalid cursor counts too, because a cursor is valid only for the form of the
// key that produced it.
func foundNothing(s api.Success, f *api.Failure) bool {
	if f != nil {
		return f.Code == leaseclient.CodeNotFound || f.Code == leaseclient.CodeInvalid && strings.HasPrefix(f.Msg, "cursor:")
	}
	empty := s.Entries != nil && len(*s.Entries) == 0 || s.Leases != nil && len(*s.Leases) == 0
	return empty && s.NextCursor == ""
}

// derivedKeys returns the keys that policy rules derive from the given key, such as its hash. It
// asks the local sidecar, which knows the derived keys that have had a lease. If no sidecar
// answers, it computes them from the configured policy file.
func (i *identityFlags) derivedKeys(ctx context.Context, c *config.Config, cl *control.Client, errs io.Writer) (keys []string) {
	answer, ok := i.queryWhy(ctx, cl)
	if !ok {
		keys = keysFromPolicy(c, i.TargetID, errs)
	}
	typed := keyComponent(i.TargetID)
	for _, l := range answer.Locks {
		// The `why` search also returns the lock of a document with this ID, and keys that merely
		// end with the given text. Skip both, because they aren't derived from this key.
		if answer.Document == nil && !strings.HasSuffix(l.Identity.TargetID, "."+typed) {
			keys = append(keys, l.Identity.TargetID)
		}
	}
	slices.Sort(keys)
	return slices.DeleteFunc(slices.Compact(keys), func(key string) bool { return key == typed })
}

// keysFromPolicy returns the keys that the rules of the configured policy file derive from key.
func keysFromPolicy(c *config.Config, key string, errs io.Writer) (keys []string) {
	if c.PolicyFile == "" {
		return nil
	}
	p, err := app.ReadPolicy(c.PolicyFile, c.OperationClasses)
	if err != nil {
		printf(errs, "fencerider: warning: cannot read the policy, so keys that it derives (such as hashes) are not searched: %v\n", err)
	}
	for _, lock := range p.Locks(key) {
		keys = append(keys, lock.TargetID)
	}
	return keys
}

// auditKeys returns all forms in which a key may appear in audit events. The key's SHA-256 hash is
// always included, because the events may have been written under an earlier policy that hashed
// keys.
func auditKeys(cmd *cobra.Command, c *config.Config, key string) []string {
	if key == "" {
		return nil
	}
	keys := []string{keyComponent(key), fmt.Sprintf("%x", sha256.Sum256([]byte(key)))}
	if c.PolicyFile != "" {
		return append(keys, keysFromPolicy(c, key, cmd.ErrOrStderr())...)
	}
	sought, sidecar := identityFlags{TargetID: key}, &control.Client{Socket: controlSocket(c)}
	return append(keys, sought.derivedKeys(cmd.Context(), c, sidecar, cmd.ErrOrStderr())...)
}
