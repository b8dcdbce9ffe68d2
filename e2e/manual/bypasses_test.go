package manual

import "testing"

func TestDevNamesAVariableThatIsBuiltFromTheRealAddress(t *testing.T) {
	t.Parallel()
	x := newTerminal(t)

	x.start(x.addresses()+"ORDERS=$COUCHDB_URL/orders fencerider dev -- true").expectExit(0, "direct address of CouchDB or RabbitMQ", "ORDERS")
}
