package app

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
)

func TestSuppressedLogLinesAreCounted(t *testing.T) {
	var out strings.Builder
	log := zap.New(zapcore.NewCore(zapcore.NewJSONEncoder(zap.NewProductionEncoderConfig()), zapcore.AddSync(&out), zap.InfoLevel))
	f := newLogSampler(log)
	for range 100 {
		// Each connection has a logger of its own, and it is one flood all the same.
		f.sampled.With(zap.String("adapter", "rabbit")).Info("refused", zap.Int("n", 1))
	}
	f.sampled.Info("something else")
	f.logCounts()
	got := out.String()
	assert.Equal(t, sampleFirst, strings.Count(got, `"msg":"refused"`), got)
	assert.Contains(t, got, "something else")
	assert.Contains(t, got, `"line":"refused","count":80`)
}
