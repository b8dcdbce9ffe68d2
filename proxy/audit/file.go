package audit

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
)

// FileOptions configures the sink that writes audit events to a file.
type FileOptions struct {
	Path string
	// MaxBytes is the size at which the file is rotated.
	MaxBytes int64
	// Keep is the number of rotated files to retain.
	Keep int
}

// fileSink appends audit events to a file, one per line, and syncs the file after each batch.
type fileSink struct {
	opts FileOptions
	f    *os.File
	size int64
}

// OpenFile returns a sink that appends audit events to a file. If the file doesn't exist, it is
// created with mode 0600.
func OpenFile(o FileOptions) (Sink, error) {
	s := &fileSink{opts: o}
	return s, s.open()
}

// open opens the audit file for appending. If a crash left the last line incomplete, open appends a
// newline, so that the next event starts on its own line.
func (s *fileSink) open() error {
	f, err := os.OpenFile(s.opts.Path, os.O_RDWR|os.O_APPEND|os.O_CREATE, 0o600)
	if err != nil {
		return fmt.Errorf("open audit file: %w", err)
	}
	fi, err := f.Stat()
	if err == nil && !fi.Mode().IsRegular() {
		err = errors.New("it is not a regular file")
	}
	if err == nil && fi.Mode().Perm()&0o077 != 0 {
		err = fmt.Errorf("the file has mode %04o, so other users can access it; change the mode to 0600", fi.Mode().Perm())
	}
	if err == nil && fi.Size() > 0 {
		last := make([]byte, 1)
		if _, err = f.ReadAt(last, fi.Size()-1); err == nil && last[0] != '\n' {
			_, err = f.Write([]byte("\n"))
		}
	}
	if err != nil {
		_ = f.Close()
		return fmt.Errorf("open audit file %s: %w", s.opts.Path, err)
	}
	s.f, s.size = f, fi.Size()
	return nil
}

// Name implements [Sink].
func (s *fileSink) Name() string { return "file" }

// Write implements [Sink]. After a failure, the next call reopens the file, so the sink recovers
// once disk space is available again. If lines is empty, Write appends a blank line to check that
// the disk is writable.
func (s *fileSink) Write(lines [][]byte) (err error) {
	defer func() {
		if err != nil && s.f != nil {
			_ = s.f.Close()
			s.f = nil
		}
	}()
	if s.f != nil && isReplaced(s.f, s.opts.Path) {
		// The audit file has been moved or deleted. Reopen its path, so that new events are written
		// where readers expect them.
		_ = s.f.Close()
		s.f = nil
	}
	if s.f == nil {
		if err := s.open(); err != nil {
			return err
		}
	}
	var b bytes.Buffer
	for _, l := range lines {
		b.Write(l)
		b.WriteByte('\n')
	}
	if b.Len() == 0 {
		// An empty batch is a health check. Opening the file succeeds even on a full disk, so write
		// and sync a blank line.
		b.WriteByte('\n')
	}
	if s.size > 0 && s.size+int64(b.Len()) > s.opts.MaxBytes {
		if err := s.rotate(); err != nil {
			return fmt.Errorf("rotate audit file: %w", err)
		}
	}
	n, err := s.f.Write(b.Bytes())
	s.size += int64(n)
	if err != nil {
		return fmt.Errorf("write audit file: %w", err)
	}
	if err := s.f.Sync(); err != nil {
		return fmt.Errorf("sync audit file: %w", err)
	}
	return nil
}

// rotate renames the audit file to end in ".1", renumbers the older files, and opens a new file.
// The old file needs no sync, because Write syncs after every batch.
func (s *fileSink) rotate() error {
	err := s.f.Close()
	s.f = nil
	if err != nil {
		return err
	}
	name := func(i int) string { return s.opts.Path + "." + strconv.Itoa(i) }
	for i := s.opts.Keep - 1; i >= 1; i-- {
		if err := os.Rename(name(i), name(i+1)); err != nil && !errors.Is(err, os.ErrNotExist) {
			return err
		}
	}
	if err := os.Rename(s.opts.Path, name(1)); err != nil {
		return err
	}
	if err := s.open(); err != nil {
		return err
	}
	dir, err := os.Open(filepath.Dir(s.opts.Path))
	if err != nil {
		return err
	}
	defer func() { _ = dir.Close() }()
	return dir.Sync()
}

// Close implements [Sink].
func (s *fileSink) Close() error {
	if s.f == nil {
		return nil
	}
	return errors.Join(s.f.Sync(), s.f.Close())
}
