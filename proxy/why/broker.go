package why

import "context"

// Broker is the RabbitMQ of FENCERIDER_AMQP_URL.
type Broker struct {
	// VHost is the virtual host of that URL.
	VHost string
	// CountReady asks RabbitMQ for the ready messages of some queues in one virtual host, and returns
	// one result for each queue. It must not be polled: it keeps a classic queue with x-expires alive,
	// and RabbitMQ logs errors for a deleted queue.
	CountReady func(ctx context.Context, vhost string, queues []string) []ReadyCount
}

// ReadyCount is the number of messages that RabbitMQ has not yet delivered from a queue.
type ReadyCount struct {
	// Ready is nil if the number is unknown. Problem then says why.
	Ready   *int   `json:"ready"`
	Problem string `json:"ready_problem,omitempty"`
}
