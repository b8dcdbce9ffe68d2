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

// Follow reads the existing audit events like [Reader.ReadFiles], calls caughtUp, and then reads
// new events as they are written, until ctx is done. It follows the file across rotations. If the
// file doesn't exist yet, Follow waits for it to be created.
func (r *Reader) Follow(ctx context.Context, path string, caughtUp func() error) error {
	tick := time.NewTicker(followInterval)
	defer tick.Stop()
	// Open the current file before reading the rotated files, so that it is read exactly once even
	// if it is rotated in the meantime.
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
		// Open the new current file before looking for files that were rotated since the last read,
		// so that another rotation can't cause a file to be skipped.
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

// readRotated reads the rotated audit files. The argument open is the file that the caller will
// read next. readRotated skips that file, even if it has been rotated since the caller opened it.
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

// readBetween reads the rotated files that lie between two audit files: after, which the caller has
// finished reading, and next, which it will read next. Such files exist if the audit file was
// rotated more than once between two polls. If after is nil, readBetween does nothing.
func (r *Reader) readBetween(ctx context.Context, path string, after os.FileInfo, next *os.File) error {
	if ctx.Err() != nil || after == nil {
		return nil
	}
	files, err := openFiles(path)
	if err != nil {
		return nil //nolint:nilerr // no audit files could be opened, so there is nothing to read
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

// followFile tails f until the file is rotated or deleted, or ctx is done, and then closes it. It
// returns f's file info, so that the caller can find f among the rotated files.
func (r *Reader) followFile(ctx context.Context, f *os.File, path string, caughtUp func() error, tick <-chan time.Time) (os.FileInfo, error) {
	defer func() { _ = f.Close() }()
	fi, err := f.Stat()
	if err != nil {
		return nil, err
	}
	n, at := 0, int64(0)
	in := bufio.NewReaderSize(f, maxLineBytes)
	for first := true; ; first = false {
		// Check for rotation before reading, so that the final read includes everything that was
		// written before the rotation.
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

// isReplaced reports whether path no longer refers to the open file f, because f was renamed or
// deleted.
func isReplaced(f *os.File, path string) bool {
	open, err := f.Stat()
	if err != nil {
		return true
	}
	now, err := os.Stat(path)
	return err != nil || !os.SameFile(open, now)
}
