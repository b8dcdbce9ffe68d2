package audit

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"time"
)

// Follow reads the files of a path like [Reader.ReadFiles]. Then it reads new events as they are written, over rotations, until ctx ends. In
// between it calls caughtUp, when it has read everything that existed. It waits for a file that does not exist yet.
func (r *Reader) Follow(ctx context.Context, path string, caughtUp func() error) error {
	tick := time.NewTicker(followInterval)
	defer tick.Stop()
	// The file is opened before the others are read. So it is read once, even if it is rotated meanwhile.
	f, err := os.Open(path)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("open audit file: %w", err)
	}
	if err := r.readRotated(ctx, path, f); err != nil {
		if f != nil {
			_ = f.Close()
		}
		return err
	}
	if f == nil {
		if err := caughtUp(); err != nil {
			return err
		}
		caughtUp = func() error { return nil }
	}
	var last os.FileInfo
	for ctx.Err() == nil {
		if f != nil {
			if last, err = r.followFile(ctx, f, path, caughtUp, tick.C); err != nil {
				return err
			}
			caughtUp = func() error { return nil }
		}
		// The next file is opened first, so that no rotation can hide a file between the two.
		if f, err = os.Open(path); err == nil {
			if err := r.readBetween(ctx, path, last, f); err != nil {
				_ = f.Close()
				return err
			}
			continue
		}
		f = nil
		if !errors.Is(err, os.ErrNotExist) {
			return fmt.Errorf("open audit file: %w", err)
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
		}
	}
	return nil
}

// readRotated reads the rotated files, except the one that is already open.
func (r *Reader) readRotated(ctx context.Context, path string, open *os.File) error {
	files, err := openFiles(path)
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	defer closeFiles(files)
	return r.readFiles(ctx, slices.DeleteFunc(slices.Clone(files), func(f auditFile) bool { return f.current || open != nil && sameFile(f.File, open) }))
}

// readBetween reads the files between two given ones, if a writer was faster by more than one file. after may be nil.
func (r *Reader) readBetween(ctx context.Context, path string, after os.FileInfo, next *os.File) error {
	if ctx.Err() != nil || after == nil {
		return nil
	}
	files, err := openFiles(path)
	if err != nil {
		return nil //nolint:nilerr // there is none
	}
	defer closeFiles(files)
	i := slices.IndexFunc(files, func(f auditFile) bool {
		fi, err := f.Stat()
		return err == nil && os.SameFile(fi, after)
	})
	if i < 0 {
		return nil
	}
	for _, f := range files[i+1:] {
		if f.current || sameFile(f.File, next) {
			break
		}
		if err := r.readFile(ctx, f.File); err != nil {
			return err
		}
	}
	return nil
}

// followFile reads a file until another one is at its path, or ctx ends, and closes it.
// followFile returns the identity of the file that it read.
func (r *Reader) followFile(ctx context.Context, f *os.File, path string, caughtUp func() error, tick <-chan time.Time) (os.FileInfo, error) {
	defer func() { _ = f.Close() }()
	fi, err := f.Stat()
	if err != nil {
		return nil, err
	}
	n, at := 0, int64(0)
	in := bufio.NewReaderSize(f, maxLineBytes)
	for first := true; ; first = false {
		// The path is looked at before the file is read. So everything that was written before the rotation is read.
		gone := isReplaced(f, path)
		if _, err := f.Seek(at, io.SeekStart); err != nil {
			return fi, err
		}
		count := &countingReader{r: f}
		in.Reset(count)
		lines, rest, err := r.readLines(ctx, in, path, n)
		if err != nil && ctx.Err() == nil {
			return fi, err
		}
		n, at = lines, at+count.n-int64(rest)
		if first {
			if err := caughtUp(); err != nil {
				return fi, err
			}
		}
		if gone || ctx.Err() != nil {
			return fi, nil
		}
		select {
		case <-tick:
		case <-ctx.Done():
		}
	}
}

// isReplaced reports whether another file, or none, is at the path of an open one.
func isReplaced(f *os.File, path string) bool {
	open, err := f.Stat()
	if err != nil {
		return true
	}
	now, err := os.Stat(path)
	return err != nil || !os.SameFile(open, now)
}
