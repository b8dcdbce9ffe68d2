package audit

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
)

// auditFile is an open audit file, either the current file or a rotated one.
type auditFile struct {
	*os.File
	// current is set if this was the active audit file, not a rotated one, when it was opened.
	current bool
}

// openFiles opens the audit file at path and its rotated files, and returns them oldest first.
func openFiles(path string) ([]auditFile, error) {
	dir, _ := filepath.Split(path)
	entries, err := os.ReadDir(cmp.Or(dir, "."))
	if err != nil {
		return nil, fmt.Errorf("list audit files: %w", err)
	}
	return openListed(path, entries)
}

// openListed does the work of [openFiles], given a listing of path's directory. The listing may be
// out of date by one rotation.
func openListed(path string, entries []os.DirEntry) (files []auditFile, err error) {
	defer func() {
		if err != nil {
			closeFiles(files)
		}
	}()
	_, base := filepath.Split(path)
	// Always try the suffix ".1", in case the first rotation happens after the directory was
	// listed.
	numbers := []int{0, 1}
	for _, e := range entries {
		suffix, ok := strings.CutPrefix(e.Name(), base+".")
		if n, err := strconv.Atoi(suffix); ok && err == nil && n > 0 && strconv.Itoa(n) == suffix {
			// Also try n+1, in case a rotation renames this file after the directory was listed.
			numbers = append(numbers, n, n+1)
		}
	}
	slices.Sort(numbers)
	// Open the files newest first. A concurrent rotation can then cause a file to be opened twice,
	// which is detected below, but can't cause a file to be missed.
	for _, n := range slices.Compact(numbers) {
		name := path
		if n > 0 {
			name += "." + strconv.Itoa(n)
		}
		f, err := os.Open(name)
		if errors.Is(err, os.ErrNotExist) {
			continue
		}
		if err != nil {
			return files, fmt.Errorf("open audit file: %w", err)
		}
		if slices.ContainsFunc(files, func(o auditFile) bool { return sameFile(o.File, f) }) {
			_ = f.Close()
			continue
		}
		files = append(files, auditFile{f, n == 0})
	}
	if len(files) == 0 {
		return nil, fmt.Errorf("open audit file %s: %w", path, os.ErrNotExist)
	}
	slices.Reverse(files)
	return files, nil
}

// closeFiles closes audit files that were opened for reading, ignoring errors.
func closeFiles(files []auditFile) {
	for _, f := range files {
		_ = f.Close()
	}
}

// sameFile reports whether a and b refer to the same file on disk.
func sameFile(a, b *os.File) bool {
	x, errX := a.Stat()
	y, errY := b.Stat()
	return errX == nil && errY == nil && os.SameFile(x, y)
}

// ReadFiles reads the events in the audit file at path and its rotated files, oldest first.
func (r *Reader) ReadFiles(ctx context.Context, path string) error {
	files, err := openFiles(path)
	if err != nil {
		return err
	}
	defer closeFiles(files)
	return r.readFiles(ctx, files)
}

// readFiles passes the matching events in files to r.OnEvent, oldest first. If r.Latest is set, it
// scans from the newest file backward, and skips the older files once it has found enough events.
func (r *Reader) readFiles(ctx context.Context, files []auditFile) error {
	if r.Latest <= 0 {
		for _, f := range files {
			if err := r.readFile(ctx, f.File); err != nil {
				return err
			}
		}
		return nil
	}
	type event struct {
		raw []byte
		e   Event
	}
	var all []event
	for _, f := range slices.Backward(files) {
		var here []event
		one := Reader{Filter: r.Filter, OnInvalid: r.OnInvalid, OnEvent: func(raw []byte, e Event) error {
			if here = append(here, event{bytes.Clone(raw), e}); len(here) > r.Latest {
				here = here[1:]
			}
			return nil
		}}
		if err := one.readFile(ctx, f.File); err != nil {
			return err
		}
		if all = append(here, all...); len(all) >= r.Latest {
			break
		}
	}
	for _, x := range all {
		if err := r.OnEvent(x.raw, x.e); err != nil {
			return err
		}
	}
	return nil
}

// readFile reads the events in one audit file. It reports an incomplete last line to r.OnInvalid.
func (r *Reader) readFile(ctx context.Context, f *os.File) error {
	n, rest, err := r.readLines(ctx, bufio.NewReaderSize(f, maxLineBytes), f.Name(), 0)
	if err == nil && rest > 0 {
		r.OnInvalid(f.Name()+":"+strconv.Itoa(n+1), errors.New("is truncated"))
	}
	return err
}

// countingReader wraps a reader and counts the bytes read from it.
type countingReader struct {
	r io.Reader
	n int64
}

// Read implements [io.Reader].
func (c *countingReader) Read(p []byte) (int, error) {
	n, err := c.r.Read(p)
	c.n += int64(n)
	return n, err
}
