package policy

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestGuardNeedsFollowTheRulesThatADocumentCanReach(t *testing.T) {
	exempt := GuardNeeds{Unstamped: true, Exempt: true}
	for text, want := range map[string]GuardNeeds{
		`couch: {rules: [{database: shop, key: id}, {database: "*", fence: off}], unmatched: pass}`: {},
		`couch: {rules: [{database: logs, fence: off}]}`:                                            {},
		`couch: {rules: [{database: shop, documents: "_local/*", fence: off}]}`:                     {},
		`couch: {rules: [{database: shop, documents: "note:*", fence: off}]}`:                       exempt,
		`couch: {rules: [{database: shop, key: id, unidentified: pass}]}`:                           {Unstamped: true},
		`couch: {rules: [{database: shop, documents: "order:*", key: id}], unmatched: pass}`:        {Unstamped: true},
		`couch: {rules: [{database: shop, key: id}]}, unleased_writes: pass`:                        {Unstamped: true},
		`couch: {rules: [{database: shop, key: id, locks: shared}]}`:                                {Shared: true},
	} {
		assert.Equal(t, want, policyOfText(t, "{version: 2, "+text+"}").GuardNeeds("shop"), text)
	}
}
