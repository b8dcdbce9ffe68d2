package rabbitmq

import "slices"

// Unlimited is the result of [DeliveryLimit] for a queue without a delivery limit.
const Unlimited = -1

// defaultDeliveryLimit applies from RabbitMQ 4.0 on if no limit is configured.
const defaultDeliveryLimit = 20

// DeliveryLimit returns how many times a quorum queue lets a message be requeued before it drops or
// dead-letters the message. configured lists the limits that the queue's argument and policies set.
//
// Only RabbitMQ 4 and later read a negative limit as unlimited. RabbitMQ 3 applies the lowest
// number, so a negative limit removes a message at its first requeue, like a limit of 0.
func DeliveryLimit(major int, configured []int) int {
	switch {
	case len(configured) == 0 && major >= 4:
		return defaultDeliveryLimit
	case len(configured) == 0:
		return Unlimited
	case major >= 4:
		return lowestLimit(configured...)
	}
	return max(slices.Min(configured), 0)
}

// lowestLimit returns the lowest of the limits that aren't negative, or [Unlimited].
func lowestLimit(limits ...int) int {
	lowest := Unlimited
	for _, limit := range limits {
		if limit >= 0 && (lowest == Unlimited || limit < lowest) {
			lowest = limit
		}
	}
	return lowest
}
