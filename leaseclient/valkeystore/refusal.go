package valkeystore

import (
	"errors"
	"strings"

	"github.com/valkey-io/valkey-go"
)

// errDiskFails is wrapped by the error for a server whose last write to its append-only file has failed.
var errDiskFails = errors.New("failed its last write to the append-only file")

var errLoading = errors.New("the server is loading its data")

// starIntelACLHint is appended to messages that recommend users.acl, because that file disables the
// Valkey user that StarIntel logs in as.
const starIntelACLHint = "; if StarIntel shares this server, use deploy/valkey/users-starintel.acl instead"

// explanation describes a Valkey error for an operator: what caused it and how to fix it.
type explanation struct{ cause, remedy string }

var (
	refusedLogin = explanation{
		"the lease store refused the username or password",
		"check the credentials in FENCERIDER_VALKEY_URL, or in FENCERIDER_VALKEY_USERNAME and FENCERIDER_VALKEY_PASSWORD; " +
			"Valkey loses unsaved users when it restarts, so define the user in an ACL file such as deploy/valkey/users.acl" +
			starIntelACLHint,
	}
	failingDisk = explanation{
		"the lease store refuses writes, because it cannot write to its disk",
		"free up disk space on the Valkey server and check the permissions of its data directory; see Valkey's log for the exact error",
	}
	notThePrimary = explanation{
		"the server is a replica",
		"point FENCERIDER_VALKEY_URL at the primary, or point it at the sentinels and add ?master_set=NAME",
	}
	clusterNode = explanation{"the server is a Valkey Cluster node", "add ?cluster=true to FENCERIDER_VALKEY_URL"}
)

// explanations maps the prefix of a Valkey error reply to its explanation.
var explanations = map[string]explanation{
	"WRONGPASS": refusedLogin, "NOAUTH": refusedLogin, "MISCONF": failingDisk,
	"READONLY": notThePrimary, "MASTERDOWN": notThePrimary, "MOVED": clusterNode, "CROSSSLOT": clusterNode,
	"NOPERM": {
		"the lease store's user lacks a permission",
		"grant the Valkey user the permissions in deploy/valkey/users.acl, " +
			"which cover namespaces that start with fencerider" + starIntelACLHint,
	},
	"OOM": {
		"the lease store refuses writes, because its memory is full",
		"raise Valkey's maxmemory, but do not enable eviction; see docs/sizing.md",
	},
	"LOADING": {"the lease store is loading its data", "wait for Valkey to finish loading; the sidecars resume automatically"},
	"BUSY ": {
		"the lease store is blocked by a script",
		"find the client that is running the script; an administrator can stop the script with SCRIPT KILL",
	},
	"CLUSTERDOWN": {
		"the cluster is down, or not every slot has a primary",
		"restore the failed cluster nodes; `valkey-cli --cluster check` lists them",
	},
	"DENIED": {
		"the lease store is in protected mode, and accepts only local clients",
		"set a password for the Valkey user \"default\", or disable that user",
	},

	"max number of clients": {"the lease store has too many clients", "raise Valkey's maxclients setting"},
	"unknown command 'SENTINEL'": {
		"the server is not a sentinel",
		"point FENCERIDER_VALKEY_URL at the sentinels, or remove master_set from the URL",
	},
}

// ExplainRefusal takes an error from a [Store], and explains to an operator why Valkey refused the
// call and how to fix the problem. Both strings are empty if err isn't a recognized refusal. They
// never include text from the server's reply.
func ExplainRefusal(err error) (cause, remedy string) {
	var found explanation
	switch reply, replied := errors.AsType[*valkey.ValkeyError](err); {
	case errors.Is(err, errDiskFails):
		found = failingDisk
	case errors.Is(err, errNotPrimary):
		found = notThePrimary
	case errors.Is(err, errLoading):
		found = explanations["LOADING"]
	case replied:
		for start, r := range explanations {
			if strings.HasPrefix(reply.Error(), start) {
				found = r
			}
		}
	}
	return found.cause, found.remedy
}
