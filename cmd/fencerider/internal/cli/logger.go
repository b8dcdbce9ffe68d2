package cli

import (
	"io"
	"os"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
	"golang.org/x/sys/unix"

	"github.com/starintel/fencerider/config"
)

// newLogger returns a logger that writes JSON. It writes plain text if w is a terminal, or if the settings ask for it. The
// level can be changed while the logger is in use.
func newLogger(c *config.Config, w io.Writer) (*zap.Logger, *zap.AtomicLevel) {
	level, _ := zap.ParseAtomicLevel(c.LogLevel) // package config has checked the text
	enc := zap.NewProductionEncoderConfig()
	enc.TimeKey, enc.MessageKey, enc.LevelKey = "time", "msg", "level"
	enc.EncodeTime = zapcore.RFC3339NanoTimeEncoder
	enc.EncodeDuration = zapcore.StringDurationEncoder
	lines := zapcore.NewJSONEncoder(enc)
	if c.LogFormat == "console" || c.LogFormat == "auto" && terminal(w) {
		enc.EncodeTime = zapcore.TimeEncoderOfLayout("15:04:05.000")
		enc.EncodeLevel = zapcore.CapitalLevelEncoder
		lines = zapcore.NewConsoleEncoder(enc)
	}
	return zap.New(zapcore.NewCore(lines, zapcore.Lock(zapcore.AddSync(jsonText{w})), level)), &level
}

// terminal reports whether w is a terminal.
func terminal(w io.Writer) bool {
	if o, ok := w.(*output); ok {
		w = o.Writer
	}
	f, ok := w.(*os.File)
	if !ok {
		return false
	}
	_, err := unix.IoctlGetWinsize(int(f.Fd()), unix.TIOCGWINSZ)
	return err == nil
}
