package config

import (
	"slices"
	"strings"

	"github.com/starintel/fencerider/fence/policy"
)

// serverSynonyms gives one spelling to the names of each server.
var serverSynonyms = strings.NewReplacer("_RABBITMQ_", "_AMQP_", "_RABBIT_", "_AMQP_", "_REDIS_", "_VALKEY_", "_COUCHDB_", "_COUCH_")

// suggestSetting returns the only setting that an unknown name can stand for, or an empty text. The name may have one slip, may
// lack the ending _FILE, and may call a server by another name. A looser match would lead to unrelated settings, since these
// share most of their letters.
func suggestSetting(name string, known []string) string {
	plain := serverSynonyms.Replace(strings.ToUpper(name))
	meant := slices.DeleteFunc(slices.Clone(known), func(setting string) bool {
		same := serverSynonyms.Replace(setting)
		return !policy.WithinOneEdit(name, setting) && !policy.WithinOneEdit(plain, same) && plain+"_FILE" != same
	})
	if len(meant) != 1 {
		return ""
	}
	return meant[0]
}
