package valkeystore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/valkey-io/valkey-go"

	"github.com/starintel/fencerider/leaseclient"
)

// Examine collects diagnostic information about the Valkey server, such as its version, clock
// offset and permissions. It changes nothing but the recorded number of nodes, and returns the same
// typed errors as other operations.
func (s *Store) Examine(ctx context.Context) (leaseclient.Examination, error) {
	const op = "examine"
	ctx, cancel := context.WithTimeout(ctx, s.opts.CallTimeout)
	defer cancel()
	client, err := s.connect(ctx)
	if err != nil {
		return leaseclient.Examination{}, unavailable(op, err)
	}
	var x leaseclient.Examination
	sent := time.Now()
	now, err := client.Do(ctx, client.B().Time().Build()).AsIntSlice()
	if err == nil && len(now) != 2 {
		err = errors.New("unexpected reply to the Valkey command TIME")
	}
	if err != nil {
		return x, unavailable(op, err)
	}
	took := time.Since(sent)
	x.Offset = time.Unix(now[0], now[1]*1000).Sub(sent.Add(took / 2))
	info, err := client.Do(ctx, client.B().Info().Section("server").Build()).ToString()
	if err != nil {
		return x, unavailable(op, err)
	}
	x.Server = serverOf(info)
	x.Rights = s.rightsOf(ctx, client)
	_ = s.countNodes(ctx, op, client) // Ready reports a namespace that can't be read.
	x.Replicas = s.replicas(ctx, client)
	x.Replay = s.worstReplay(ctx, client)
	x.ConfigFile = configFile(ctx, client)
	if s.starIntel != nil {
		x.DefaultLogin = defaultLogin(ctx, client)
	}
	return x, nil
}

// defaultLogin reports whether Valkey's "default" user is enabled, and whether it requires a
// password.
func defaultLogin(ctx context.Context, client valkey.Client) leaseclient.Login {
	about, err := client.Do(ctx, client.B().AclGetuser().Username("default").Build()).AsMap()
	list := func(name string) []string {
		v := about[name]
		texts, unread := v.AsStrSlice()
		err = errors.Join(err, unread)
		return texts
	}
	switch flags, passwords := list("flags"), list("passwords"); {
	case err != nil:
		return leaseclient.LoginUnknown
	case slices.Contains(flags, "on") && slices.Contains(flags, "nopass"):
		return leaseclient.LoginOpen
	case slices.Contains(flags, "on") && len(passwords) > 0:
		return leaseclient.LoginPassword
	}
	return leaseclient.LoginOff
}

// serverOf returns the server's product name and version from an INFO reply.
func serverOf(info string) string {
	about := make(map[string]string)
	for line := range strings.Lines(info) {
		if k, v, ok := strings.Cut(strings.TrimSpace(line), ":"); ok {
			about[k] = v
		}
	}
	if v := about["valkey_version"]; v != "" {
		return "Valkey " + v
	}
	return fmt.Sprintf("a server compatible with Redis %s", about["redis_version"])
}

// rightsOf classifies the permissions of the store's Valkey user: allowed to run every command, not
// allowed to run FLUSHALL, or unknown.
func (s *Store) rightsOf(ctx context.Context, client valkey.Client) leaseclient.Rights {
	b := client.B()
	name, err := client.Do(ctx, b.AclWhoami().Build()).ToString()
	if err != nil {
		name = cmp.Or(s.clientOption.Username, "default")
	}
	about, _ := client.Do(ctx, b.AclGetuser().Username(name).Build()).AsMap()
	commands := about["commands"]
	if rules, _ := commands.ToString(); strings.HasPrefix(rules, "+@all") && !strings.Contains(rules, "-") {
		return leaseclient.RightsAll
	}
	// ACL DRYRUN doesn't execute the command. It replies with OK, or with the reason why the
	// command would be refused.
	verdict, err := client.Do(ctx, b.AclDryrun().Username(name).Command("FLUSHALL").Build()).ToString()
	if err == nil && verdict != "OK" || denied(err) && s.hasLegacyACL(ctx, client) {
		return leaseclient.RightsFew
	}
	return leaseclient.RightsUnknown
}

// refusesUser reports whether the server has refused the user or its password, or has denied a
// permission.
func refusesUser(err error) bool {
	for ; err != nil; err = errors.Unwrap(err) {
		if e, ok := valkey.IsValkeyErr(err); ok {
			word, _, _ := strings.Cut(e.Error(), " ")
			return word == "NOPERM" || word == "WRONGPASS" || word == "NOAUTH"
		}
	}
	return false
}

// noMarkerText is the message that scripts return when a shard's marker doesn't exist in Valkey.
const noMarkerText = "the namespace has no marker"

// errNotInitialized returns the error for a namespace that doesn't exist on the server, either
// because it was never initialized or because Valkey lost it.
func errNotInitialized(a *reply) error {
	return fmt.Errorf(`%w: %s; if Valkey lost its data, run "fencerider recover --reason data-loss"; `+
		`for a new deployment, run "fencerider init"`, leaseclient.ErrNotMade, a.first())
}
