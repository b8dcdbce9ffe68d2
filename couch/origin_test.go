package couch

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/couch/client"
	"github.com/starintel/fencerider/couch/docwrite"
	"github.com/starintel/fencerider/couch/request"
	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/fence/fencetest"
)

func TestTombstoneOfALoserKeepsTheOriginsOfTheWinner(t *testing.T) {
	t.Parallel()
	s := newSetup(t)
	kept, err := fence.ParseDocument([]byte(stampText(7, 2, "kept")))
	require.NoError(t, err)
	later := kept
	later.Origins = later.Origins.With(fence.Origin{LockKey: fencetest.Ref("sender", 6).Identity.LockKey(), Token: 6})
	root := request.Revision{Gen: 1, Hash: hashOf("a")}
	s.leaf("doc", root.String(), "", false, "")
	s.leaf("doc", "2-"+hashOf("b"), root.String(), false, string(later.Document()))
	s.leaf("doc", "2-"+hashOf("c"), root.String(), false, stampText(6, 1, "loser"))
	login := client.Couch{URL: s.up}.AuthHeader()

	_, err = s.h.upstream.Resolve(t.Context(), docwrite.Resolution{
		Database: s.db, ID: "doc", StampPath: "fence", Header: login, Late: func() bool { return false }, Replaced: root, Stamp: kept,
	})

	require.NoError(t, err)
	leaves, err := s.h.upstream.Leaves(t.Context(), s.db, "doc", "fence", login)
	require.NoError(t, err)
	require.Len(t, leaves, 2)
	for _, leaf := range leaves {
		assert.Len(t, leaf.Stamp.Origins.All(), 1, leaf.Rev)
	}
}
