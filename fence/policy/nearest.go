package policy

import "unicode/utf8"

// Nearest returns the candidate that is most similar to name, or "" if none is close. The edit
// distance may be at most a third of the name's length, or 2 if that is greater, which catches
// typos without suggesting unrelated names. The first candidate wins a tie.
func Nearest(name string, candidates []string) string {
	best, bestDistance := "", max(2, utf8.RuneCountInString(name)/3)+1
	for _, c := range candidates {
		if d := editDistance(name, c); d < bestDistance {
			best, bestDistance = c, d
		}
	}
	return best
}

// WithinOneEdit reports whether a and b differ by at most one inserted, deleted or replaced
// character, or one swap of adjacent characters. The cost is quadratic, so callers must limit the
// lengths.
func WithinOneEdit(a, b string) bool { return editDistance(a, b) <= 1 }

// editDistance returns the number of insertions, deletions, replacements and swaps of adjacent
// characters needed to turn a into b. It takes len(a) * len(b) steps, so callers must limit the
// lengths.
func editDistance(a, b string) int {
	x, y := []rune(a), []rune(b)
	before := make([]int, len(y)+1)
	last := make([]int, len(y)+1)
	row := make([]int, len(y)+1)
	for j := range last {
		last[j] = j
	}
	for i := 1; i <= len(x); i++ {
		row[0] = i
		for j := 1; j <= len(y); j++ {
			cost := 1
			if x[i-1] == y[j-1] {
				cost = 0
			}
			row[j] = min(last[j]+1, row[j-1]+1, last[j-1]+cost)
			if i > 1 && j > 1 && x[i-1] == y[j-2] && x[i-2] == y[j-1] {
				row[j] = min(row[j], before[j-2]+1)
			}
		}
		before, last, row = last, row, before
	}
	return last[len(y)]
}
