package config

import (
	"slices"
	"strings"

	"github.com/starintel/fencerider/fence/policy"
)

// serverSynonyms maps alternative names of a server, such as RABBITMQ and AMQP, to a single
// spelling.
var serverSynonyms = strings.NewReplacer("_RABBITMQ_", "_AMQP_", "_RABBIT_", "_AMQP_", "_REDIS_", "_VALKEY_", "_COUCHDB_", "_COUCH_")

// suggestSetting returns the setting that an unknown variable name was probably meant to be, or ""
// unless exactly one setting matches. The name may contain one typo, lack the _FILE suffix, or use
// a synonym for a server. Looser matching would suggest unrelated settings, because many setting
// names are very similar.
func suggestSetting(name string, known []string) string {
	plain := serverSynonyms.Replace(strings.ToUpper(name))
	candidates := slices.DeleteFunc(slices.Clone(known), func(setting string) bool {
		same := serverSynonyms.Replace(setting)
		return !policy.WithinOneEdit(name, setting) && !policy.WithinOneEdit(plain, same) && plain+"_FILE" != same
	})
	if len(candidates) != 1 {
		return ""
	}
	return candidates[0]
}
