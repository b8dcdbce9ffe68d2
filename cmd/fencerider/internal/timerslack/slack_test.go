package timerslack

import (
	"reflect"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/config"
	"github.com/starintel/fencerider/fence"
	"github.com/starintel/fencerider/leaseclient"
)

// settingTag returns the duration in a tag of a setting.
func settingTag(t *testing.T, setting, tag string) time.Duration {
	t.Helper()
	field, found := reflect.TypeFor[config.Config]().FieldByName(setting)
	require.True(t, found, setting)
	d, err := time.ParseDuration(field.Tag.Get(tag))
	require.NoError(t, err)
	return d
}

func TestEachMarginOfTheFenceIsTenTimesTheSlack(t *testing.T) {
	for name, margin := range map[string]time.Duration{
		"a write under the shortest arrival bound": fence.SendMargin(settingTag(t, "ArrivalBound", "min")),
		"a lease with the shortest usual TTL":      leaseclient.Margin(settingTag(t, "TTLMin", "default")),
	} {
		assert.GreaterOrEqual(t, margin, 10*Slack, name)
	}
}
