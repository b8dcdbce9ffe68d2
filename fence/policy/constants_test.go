package policy

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestFieldAsAConstantKeyIsNamed(t *testing.T) {
	for _, c := range []struct {
		key, advice string
		constants   int
	}{
		{"order_id", `"{any:body.order_id}"`, 1},
		{"orderId", `"{any:body.orderId}"`, 1},
		{"order:id", `"order:{any:body.id}"`, 1},
		{"sku", `"{any:body.sku}"`, 1},
		{"nightly", "", 1},
		{"unpaid", "", 1},
		{`["{body.id}", no_id]`, "", 0},
	} {
		p, err := Parse([]byte(`version: 2
rabbit: {acks: [{queue: jobs, identity: {target_id: `+c.key+`}, acquire: on_delivery}]}
couch: {rules: [{database: db, identity: {target_id: "{any:doc.sku}"}}]}`), ParseOptions{})
		require.NoError(t, err)

		_, advice, _ := strings.Cut(strings.Join(p.Warnings(), "\n"), ", write ")
		assert.Equal(t, c.advice, advice)
		assert.Len(t, p.ConstantKeys(), c.constants, c.key)
	}
}
