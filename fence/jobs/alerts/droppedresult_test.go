package alerts

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestShortenAuthorsOmitsRepeatedLabels(t *testing.T) {
	for stored, want := range map[string]string{
		"one of 3 jobs: q or q or q":                     "one of 3 jobs from q",
		"one of 7 jobs: q or q or q or q or q or others": "one of 7 jobs: q or others",
		"one of 2 jobs: q (id 1) or q (id 2)":            "one of 2 jobs: q (id 1) or q (id 2)",
		"one of 2 jobs: q (id 1...":                      "one of 2 jobs: q (id 1...",
		"q for two jobs: a or a":                         "q for two jobs: a or a",
	} {
		assert.Equal(t, want, ShortenAuthors(stored))
	}
}
