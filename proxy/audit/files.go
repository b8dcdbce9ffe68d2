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

// auditFile is the audit file or one of its rotated files.
type auditFile struct {
	*os.File
	// current is set if it was the file being written when it was opened.
	current bool
}

// openFiles opens the audit file and its rotated files, and returns them from the oldest to the newest.
func openFiles(path string) (files []auditFile, err error) {
	defer func() {
		if err != nil {
			closeFiles(files)
		}
	}()
	dir, base := filepath.Split(path)
	entries, err := os.ReadDir(cmp.Or(dir, "."))
	if err != nil {
		return nil, fmt.Errorf("look for audit files: %w", err)
	}
	numbers := []int{0}
	for _, e := range entries {
		suffix, ok := strings.CutPrefix(e.Name(), base+".")
		if n, err := strconv.Atoi(suffix); ok && err == nil && n > 0 && strconv.Itoa(n) == suffix {
			// n+1 may not exist. It does when the file is rotated while the list is read.
			numbers = append(numbers, n, n+1)
		}
	}
	slices.Sort(numbers)
	// From the newest to the oldest: a file that is rotated meanwhile is met twice, but never missed.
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

// closeFiles closes files that were read.
func closeFiles(files []auditFile) {
	for _, f := range files {
		_ = f.Close()
	}
}

// sameFile reports whether two open files are one.
func sameFile(a, b *os.File) bool {
	x, errX := a.Stat()
	y, errY := b.Stat()
	return errX == nil && errY == nil && os.SameFile(x, y)
}

// ReadFiles reads the files of a path in order.
func (r *Reader) ReadFiles(ctx context.Context, path string) error {
	files, err := openFiles(path)
	if err != nil {
		return err
	}
	defer closeFiles(files)
	return r.readFiles(ctx, files)
}

// readFiles reads open files in order. With Latest set it begins with the newest file, and stops when it has enough events.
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

// readFile reads one file.
func (r *Reader) readFile(ctx context.Context, f *os.File) error {
	n, rest, err := r.readLines(ctx, bufio.NewReaderSize(f, maxLineBytes), f.Name(), 0)
	if err == nil && rest > 0 {
		r.OnInvalid(f.Name()+":"+strconv.Itoa(n+1), errors.New("is cut off"))
	}
	return err
}

// countingReader counts the bytes that are read.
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
