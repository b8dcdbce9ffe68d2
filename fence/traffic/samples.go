package traffic

import (
	"maps"
	"slices"
)

const (
	// maxShapes bounds the shapes of a queue's jobs or a destination's writes, and perShape the samples of each shape.
	maxShapes, perShape = 16, 16
	// minEpochs is the number of epochs that a full list of samples keeps, however many writes one job makes.
	minEpochs = 8
)

// value is the keyed hash of a text. Zero stands for none.
type value uint64

// small reports whether a value is that of an integer with at most three digits. Such values are often equal by chance.
func (v value) small() bool { return v&1 == 1 }

// fields are the values of a job or a write, by their sources.
type fields map[string]value

// first returns the first of some alternatives that has a value, as a policy does.
func (f fields) first(sources []string) (string, value) {
	for _, s := range sources {
		if f[s] != 0 {
			return s, f[s]
		}
	}
	return "", 0
}

// names returns the sources outside of the id, sorted.
func (f fields) names() []string { return slices.DeleteFunc(slices.Sorted(maps.Keys(f)), inID) }

// job is the sample of a delivery. It is immutable.
type job struct {
	Consumer
	fields fields
	// kind is equal for jobs with the same sources and, under Celery, the same task.
	kind value
	// number counts the deliveries.
	number int
	// messageID and correlationID are the values of these properties.
	messageID, correlationID value
	encoding                 encoding
	celery, transacted       bool
	// bytes estimates the memory of the sample.
	bytes int
}

// write is the sample of a document or a message. It is immutable.
type write struct {
	fields fields
	links  []link
	// hand has the oldest jobs that were in hand.
	hand []*job
	// bulk is the number of the request that wrote several documents; zero for any other write.
	bulk int
	// id has the patterns that could select the document.
	id idPatterns
	// transacted is set for a message in a transaction.
	transacted bool
	// bytes estimates the memory of the sample, without its jobs.
	bytes int
}

// link says that the source "to" of a write has the same value as the source "from" of a job.
type link struct {
	job      *job
	from, to string
	// late is set if the job was acknowledged before the write.
	late bool
}

// samples keeps the latest items of each shape, so that frequent shapes do not displace rare ones.
type samples[T job | write] struct {
	seen   int
	shapes []value
	lists  [][]sample[T]
}

// sample is an item with its epoch. An epoch lasts from the end of one job to the end of the next.
type sample[T job | write] struct {
	item  *T
	epoch int
	// linked is equal for writes that share the same of their sources with jobs in hand.
	linked value
}

func (s *samples[T]) add(shape value, next sample[T]) {
	s.seen++
	i := slices.Index(s.shapes, shape)
	if i < 0 {
		if i = min(len(s.shapes), maxShapes-1); i == len(s.shapes) {
			s.shapes, s.lists = append(s.shapes, shape), append(s.lists, nil)
		}
	}
	if len(s.lists[i]) == perShape {
		common := withoutRare(s.lists[i])
		drop := slices.Index(s.lists[i], common[expendable(common)])
		s.lists[i] = slices.Delete(s.lists[i], drop, drop+1)
	}
	s.lists[i] = append(s.lists[i], next)
}

// withoutRare returns the samples that are linked as another one is, or else all. The one write of a periodic task can have
// the shape of the jobs' writes. A rule that is made without it would refuse the next one.
func withoutRare[T job | write](list []sample[T]) []sample[T] {
	times := map[value]int{}
	for _, kept := range list {
		times[kept.linked]++
	}
	if len(times) == len(list) {
		return list
	}
	return slices.DeleteFunc(slices.Clone(list), func(kept sample[T]) bool { return times[kept.linked] == 1 })
}

// expendable returns the index of the sample that a full list drops: the oldest one, unless too few epochs would remain.
func expendable[T job | write](list []sample[T]) int {
	epochs, firstRepeat := 1, 0
	for i := len(list) - 2; i >= 0; i-- {
		if list[i].epoch == list[i+1].epoch {
			firstRepeat = i
		} else {
			epochs++
		}
	}
	if epochs > minEpochs {
		return 0
	}
	return firstRepeat
}

// sampled is a copy of the samples of a queue or a destination.
type sampled[T job | write] struct {
	items []*T
	// seen counts the items that were not kept, too.
	seen int
	// shape is that of the first item.
	shape value
}

func copies[K comparable, T job | write](all map[K]*samples[T]) map[K]sampled[T] {
	out := make(map[K]sampled[T], len(all))
	for key, s := range all {
		c := sampled[T]{seen: s.seen, shape: s.shapes[0]}
		for _, kept := range slices.Concat(s.lists...) {
			c.items = append(c.items, kept.item)
		}
		out[key] = c
	}
	return out
}
