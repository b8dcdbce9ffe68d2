package why

import "context"

// Broker provides access to the RabbitMQ server configured in FENCERIDER_AMQP_URL.
type Broker struct {
	// VHost is the virtual host in FENCERIDER_AMQP_URL.
	VHost string
	// CountReady asks RabbitMQ how many messages are ready in each of the given queues of a virtual
	// host, and returns one result per queue. Don't call it periodically: each call keeps a classic
	// queue with x-expires from expiring, and makes RabbitMQ log errors if a queue has been
	// deleted.
	CountReady func(ctx context.Context, vhost string, queues []string) []ReadyCount
	// DeadQueue returns the name that `fencerider dead-letters keep` gives to a job queue's
	// dead-letter queue.
	DeadQueue func(queue string) string
}

// ReadyCount is the number of messages that RabbitMQ has not yet delivered from a queue.
type ReadyCount struct {
	// Ready is the message count, or nil if it is unknown. In that case, Problem explains why.
	Ready   *int   `json:"ready"`
	Problem string `json:"ready_problem,omitempty"`
}
