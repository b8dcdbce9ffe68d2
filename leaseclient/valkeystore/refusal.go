package valkeystore

import (
	"errors"
	"strings"

	"github.com/valkey-io/valkey-go"
)

// errDiskFails is wrapped by the error for a server whose last write to its append-only file has failed.
var errDiskFails = errors.New("failed to write its log the last time")

var errLoading = errors.New("the server is loading its data")

// starIntelACLHint is appended to messages that recommend users.acl, because that file disables the
// Valkey user that StarIntel logs in as.
const starIntelACLHint = "; if StarIntel uses this server, take deploy/valkey/users-starintel.acl instead"

// explanation describes a Valkey error for an operator: what caused it and how to fix it.
type explanation struct{ cause, remedy string }

var (
	refusedLogin = explanation{
		"the lease store refuses the user or its password",
		"check the user and password of FENCERIDER_VALKEY_URL, or FENCERIDER_VALKEY_USERNAME and _PASSWORD; " +
			"a user that was never saved is gone after a restart: deploy/valkey/users.acl" + starIntelACLHint,
	}
	failingDisk = explanation{
		"the lease store refuses writes, because it cannot write to its disk",
		"free disk space on the server, and check the permissions of its directory; its log has the error",
	}
	notThePrimary = explanation{
		"the server is a replica",
		"name the primary in FENCERIDER_VALKEY_URL, or name the sentinels and add ?master_set=NAME",
	}
	clusterNode = explanation{"the server is a node of a cluster", "add ?cluster=true to FENCERIDER_VALKEY_URL"}
)

// explanations maps the prefix of a Valkey error reply to its explanation.
var explanations = map[string]explanation{
	"WRONGPASS": refusedLogin, "NOAUTH": refusedLogin, "MISCONF": failingDisk,
	"READONLY": notThePrimary, "MASTERDOWN": notThePrimary, "MOVED": clusterNode, "CROSSSLOT": clusterNode,
	"NOPERM": {
		"the lease store's user lacks a permission",
		"give it those of deploy/valkey/users.acl, which cover namespaces that begin with fencerider" + starIntelACLHint,
	},
	"OOM": {
		"the lease store refuses writes, because its memory is full",
		"raise its maxmemory, and do not let it evict; see Sizing in docs/operations.md",
	},
	"LOADING":     {"the lease store is loading its data", "wait; the sidecars continue by themselves"},
	"BUSY ":       {"the lease store is blocked by a script", "find the client that runs it; an administrator can end it with SCRIPT KILL"},
	"CLUSTERDOWN": {"the cluster is down, or not every slot has a primary", "bring its nodes back; `valkey-cli --cluster check` names them"},
	"DENIED":      {"the lease store is in protected mode, and accepts only local clients", "give its user \"default\" a password, or turn that user off"},

	"max number of clients":      {"the lease store has too many clients", "raise its maxclients"},
	"unknown command 'SENTINEL'": {"the server is no sentinel", "name the sentinels in FENCERIDER_VALKEY_URL, or remove master_set"},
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
