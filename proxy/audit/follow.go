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

// Follow reads the files of a path like [Reader.Files]. Then it reads new events as they are written, over rotations, until ctx ends. In
// between it calls caughtUp, when it has read everything that existed. It waits for a file that does not exist yet.
func (r *Reader) Follow(ctx context.Context, path string, caughtUp func() error) error {
	tick := time.NewTicker(followEvery)
	defer tick.Stop()
	// The file is opened before the others are read. So it is read once, even if it is rotated meanwhile.
	f, err := os.Open(path)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("open audit file: %w", err)
	}
	if err := r.aside(ctx, path, f); err != nil {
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
			if last, err = r.followOne(ctx, f, path, caughtUp, tick.C); err != nil {
				return err
			}
			caughtUp = func() error { return nil }
		}
		// The next file is opened first, so that no rotation can hide a file between the two.
		if f, err = os.Open(path); err == nil {
			if err := r.between(ctx, path, last, f); err != nil {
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

// aside reads the rotated files, except the one that is already open.
func (r *Reader) aside(ctx context.Context, path string, open *os.File) error {
	files, err := openFiles(path)
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	defer closeFiles(files)
	return r.files(ctx, slices.DeleteFunc(slices.Clone(files), func(f opened) bool { return f.current || open != nil && same(f.File, open) }))
}

// between reads the files between two given ones, if a writer was faster by more than one file. after may be nil.
func (r *Reader) between(ctx context.Context, path string, after os.FileInfo, next *os.File) error {
	if ctx.Err() != nil || after == nil {
		return nil
	}
	files, err := openFiles(path)
	if err != nil {
		return nil //nolint:nilerr // there is none
	}
	defer closeFiles(files)
	i := slices.IndexFunc(files, func(f opened) bool {
		fi, err := f.Stat()
		return err == nil && os.SameFile(fi, after)
	})
	if i < 0 {
		return nil
	}
	for _, f := range files[i+1:] {
		if f.current || same(f.File, next) {
			break
		}
		if err := r.file(ctx, f.File); err != nil {
			return err
		}
	}
	return nil
}

// followOne reads a file until another one is at its path, or ctx ends, and closes it.
// followOne returns the identity of the file that it read.
func (r *Reader) followOne(ctx context.Context, f *os.File, path string, caughtUp func() error, tick <-chan time.Time) (os.FileInfo, error) {
	defer func() { _ = f.Close() }()
	fi, err := f.Stat()
	if err != nil {
		return nil, err
	}
	n, at := 0, int64(0)
	in := bufio.NewReaderSize(f, maxLine)
	for first := true; ; first = false {
		// The path is looked at before the file is read. So everything that was written before the rotation is read.
		gone := replaced(f, path)
		if _, err := f.Seek(at, io.SeekStart); err != nil {
			return fi, err
		}
		count := &counter{r: f}
		in.Reset(count)
		lines, rest, err := r.lines(ctx, in, path, n)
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

// replaced reports whether another file, or none, is at the path of an open one.
func replaced(f *os.File, path string) bool {
	open, err := f.Stat()
	if err != nil {
		return true
	}
	now, err := os.Stat(path)
	return err != nil || !os.SameFile(open, now)
}
