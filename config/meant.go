package config

import (
	"slices"
	"strings"

	"github.com/starintel/fencerider/fence/policy"
)

// sameWords gives one spelling to the names of each server.
var sameWords = strings.NewReplacer("_RABBITMQ_", "_AMQP_", "_RABBIT_", "_AMQP_", "_REDIS_", "_VALKEY_", "_COUCHDB_", "_COUCH_")

// meantSetting returns the only setting that an unknown name can stand for, or an empty text. The name may have one slip, may
// lack the ending _FILE, and may call a server by another name. A looser match would lead to unrelated settings, since these
// share most of their letters.
func meantSetting(name string, known []string) string {
	plain := sameWords.Replace(strings.ToUpper(name))
	meant := slices.DeleteFunc(slices.Clone(known), func(setting string) bool {
		same := sameWords.Replace(setting)
		return !policy.OneSlip(name, setting) && !policy.OneSlip(plain, same) && plain+"_FILE" != same
	})
	if len(meant) != 1 {
		return ""
	}
	return meant[0]
}
