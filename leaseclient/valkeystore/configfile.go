package valkeystore

import (
	"context"
	"strconv"
	"strings"

	"github.com/valkey-io/valkey-go"

	"github.com/starintel/fencerider/leaseclient"
)

// configFile checks whether the Valkey server's settings and users would survive a restart. In a
// cluster, it returns the result for the first node found with unsaved changes, or otherwise the
// combined risks of all nodes.
func configFile(ctx context.Context, client valkey.Client) (found leaseclient.ConfigFile) {
	nodes := map[string]valkey.Client{"": client}
	if client.Mode() == valkey.ClientModeCluster {
		nodes = client.Nodes()
	}
	for _, node := range nodes {
		// The store's user isn't allowed to run CONFIG, so infer configuration changes from the
		// per-command call counts in INFO.
		info, err := node.Do(ctx, node.B().Info().Section("server", "commandstats").Build()).ToString()
		if err != nil {
			found.Unverified = true
			continue
		}
		file := configFileOf(info)
		if file.Unsaved {
			return file
		}
		found = leaseclient.ConfigFile{
			Missing: found.Missing || file.Missing, RewriteFailed: found.RewriteFailed || file.RewriteFailed,
			Unverified: found.Unverified || file.Unverified, NewUsers: found.NewUsers || file.NewUsers,
		}
	}
	return found
}

// configFileOf infers whether a server has unsaved configuration changes from the "server" and
// "commandstats" sections of its INFO reply.
func configFileOf(info string) leaseclient.ConfigFile {
	var named, missing bool
	succeeded, failed := map[string]bool{}, map[string]bool{}
	for line := range strings.Lines(info) {
		name, value, _ := strings.Cut(strings.TrimSpace(line), ":")
		if name == "config_file" {
			named, missing = true, value == ""
		}
		if command, ok := strings.CutPrefix(name, "cmdstat_"); ok {
			failures := statistic(value, "failed_calls")
			succeeded[command], failed[command] = statistic(value, "calls") > failures, failures > 0
		}
	}
	newSettings, newUsers := succeeded["config|set"], succeeded["acl|setuser"] && !succeeded["acl|save"]
	rewriteFailed := failed["config|rewrite"] && !succeeded["config|rewrite"]
	unsaved := (newSettings || newUsers) && (missing || rewriteFailed)
	untried := !unsaved && !succeeded["config|rewrite"]
	return leaseclient.ConfigFile{
		Missing: missing, RewriteFailed: rewriteFailed, Unsaved: unsaved,
		Unverified: !named || newSettings && untried, NewUsers: newUsers && untried,
	}
}

// statistic returns the named number from an INFO value such as "calls=2,usec=10", or zero if the
// name is missing.
func statistic(list, name string) int64 {
	for field := range strings.SplitSeq(list, ",") {
		if text, ok := strings.CutPrefix(field, name+"="); ok {
			n, _ := strconv.ParseInt(text, 10, 64)
			return n
		}
	}
	return 0
}
