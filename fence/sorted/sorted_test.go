package sorted_test

import (
	"cmp"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence/sorted"
)

func TestSliceHasItsMembersInOrder(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	var members [20]bool
	got := []int{}
	for range 2_000 {
		v, is := random.IntN(len(members)), random.IntN(2) == 0
		got = sorted.Update(got, v, members[v], is, cmp.Compare[int])
		members[v] = is

		want := []int{}
		for v, is := range members {
			if is {
				want = append(want, v)
			}
		}
		require.Equal(t, want, got)
	}
}

func TestDeleteFindsAnElementThatIsOutOfOrder(t *testing.T) {
	require.Equal(t, []int{2, 3, 4}, sorted.Delete([]int{2, 3, 4, 1}, 1, cmp.Compare[int]))
}
