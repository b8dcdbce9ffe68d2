package fence

import "context"

// Places is implemented by [Jobs] that keep the order of a target's jobs across sidecars.
type Places interface {
	// KeepPlaces makes other sidecars wait for the jobs of a consumer that is being cancelled, including those in hand. It
	// returns when the store has recorded their places, when the store has failed, or when ctx ends.
	KeepPlaces(ctx context.Context, channel uint64, queue string)
}
