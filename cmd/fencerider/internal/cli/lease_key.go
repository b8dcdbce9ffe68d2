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

// keyComponent returns the component for a target that is spelled as in a job, or as {any:TEXT}.
func keyComponent(text string) string { return leaseclient.ComponentOf(leaseclient.ExpandTarget(text)) }

// refusesIdentity reports whether the API has found a component of an identity missing or invalid.
func refusesIdentity(f *api.Failure) bool {
	if f == nil || f.Code != leaseclient.CodeInvalid {
		return false
	}
	field, _, _ := strings.Cut(f.Msg, ":")
	return slices.Contains([]string{"tenant_id", "program_id", "target_namespace", "target_id", "actor_name"}, field)
}

// resolve returns the identity that `fencerider why` finds for the flags, if it finds exactly one. Otherwise it
// only maps the target. The lease API over TCP has no such search.
func (i *identityFlags) resolve(ctx context.Context, cl *control.Client) *identityFlags {
	found := *i
	found.TargetID = keyComponent(i.TargetID)
	if answer, _ := i.queryWhy(ctx, cl); len(answer.Locks) == 1 {
		found = identityFlags(answer.Locks[0].Identity)
	}
	return &found
}

// whyTimeout bounds the wait for a sidecar's search, which ends after 8 s.
const whyTimeout = 10 * time.Second

// queryWhy returns what the local sidecar knows of the target, and whether it has answered.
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

// foundNothing reports whether a lookup may succeed with another spelling of its target. A cursor is valid for one spelling.
func foundNothing(s api.Success, f *api.Failure) bool {
	if f != nil {
		return f.Code == leaseclient.CodeNotFound || f.Code == leaseclient.CodeInvalid && strings.HasPrefix(f.Msg, "cursor:")
	}
	empty := s.Entries != nil && len(*s.Entries) == 0 || s.Leases != nil && len(*s.Leases) == 0
	return empty && s.NextCursor == ""
}

// derivedKeys returns the targets that rules make of a job's key, such as its hash. The local sidecar knows those that have
// had a lease. Without a sidecar, the policy file of the settings is read.
func (i *identityFlags) derivedKeys(ctx context.Context, c *config.Config, cl *control.Client, errs io.Writer) (keys []string) {
	answer, ok := i.queryWhy(ctx, cl)
	if !ok {
		keys = keysFromPolicy(c, i.TargetID, errs)
	}
	typed := keyComponent(i.TargetID)
	for _, l := range answer.Locks {
		// why also offers the lock of a document, and targets that end with the text. Those are other keys.
		if answer.Document == nil && !strings.HasSuffix(l.Identity.TargetID, "."+typed) {
			keys = append(keys, l.Identity.TargetID)
		}
	}
	slices.Sort(keys)
	return slices.DeleteFunc(slices.Compact(keys), func(target string) bool { return target == typed })
}

// keysFromPolicy returns the targets that the policy file of the settings makes of a key.
func keysFromPolicy(c *config.Config, key string, errs io.Writer) (keys []string) {
	if c.PolicyFile == "" {
		return nil
	}
	p, err := app.ReadPolicy(c.PolicyFile, c.OperationClasses)
	if err != nil {
		printf(errs, "fencerider: warning: the target is sought without the policy: %v\n", err)
	}
	for _, lock := range p.Locks(key) {
		keys = append(keys, lock.TargetID)
	}
	return keys
}

// auditKeys returns the targets under which audit events can have a key. Events outlive sidecars and policies, so the
// key's hash is always among them.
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
