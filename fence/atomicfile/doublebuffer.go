package atomicfile

import (
	"cmp"
	"io/fs"
	"os"
	"slices"

	"golang.org/x/sys/unix"
)

// spanGap is the distance up to which two spans share one write.
const spanGap = 1024

// Span is the byte range [From, To) of a file.
type Span struct{ From, To int }

// DoubleBuffer replaces a file of which only small parts change, at the cost of these parts. It keeps the previous
// version beside the file, brings that copy up to date, and exchanges the two. So neither a reader nor the
// next process ever sees a part of a change. The contents outlive a crash of the process, but not one of the machine.
//
// If a reader still has the spare copy open, the copy is left alone and the new version is written in full. The
// same happens on a file system that has no file leases or cannot exchange two files.
//
// A Twin is not safe for concurrent use.
type DoubleBuffer struct {
	Path          string
	live, standby version
}

// version describes the contents of one of the two files.
type version struct {
	// file is nil if the contents are unknown. Otherwise they differ from the latest contents only in spans.
	file  fs.FileInfo
	spans []Span
}

func (t *DoubleBuffer) standbyPath() string { return t.Path + ".next" }

// MarkChanged notes a part of the contents that has changed.
func (t *DoubleBuffer) MarkChanged(s Span) {
	for _, v := range []*version{&t.live, &t.standby} {
		if v.file != nil {
			v.spans = append(v.spans, s)
		}
	}
}

// Reset records that all of the contents, and their length, may have changed.
func (t *DoubleBuffer) Reset() { t.live, t.standby = version{}, version{} }

// Write replaces the file by one that only its owner can read.
func (t *DoubleBuffer) Write(contents []byte) (err error) {
	file := t.standby.file
	if !t.patch(contents) {
		file, err = t.create(contents)
	}
	if err == nil {
		err = exchange(t.standbyPath(), t.Path)
	}
	if err != nil {
		t.Reset()
		return err
	}
	t.live, t.standby = version{file: file}, t.live
	return nil
}

// patch writes the changed parts into the spare copy, and reports whether that copy is up to date.
func (t *DoubleBuffer) patch(contents []byte) bool {
	if t.standby.file == nil {
		return false
	}
	fd, err := unix.Open(t.standbyPath(), unix.O_WRONLY|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0)
	if err != nil {
		return false
	}
	f := os.NewFile(uintptr(fd), t.standbyPath())
	defer func() { _ = f.Close() }()
	found, err := f.Stat()
	untouched := err == nil && os.SameFile(found, t.standby.file) && found.Size() == int64(len(contents))
	if !untouched || !keepReadersOut(fd) {
		return false
	}
	for _, s := range mergeSpans(t.standby.spans) {
		if _, err := f.WriteAt(contents[s.From:s.To], int64(s.From)); err != nil {
			return false
		}
	}
	return true
}

// mergeSpans sorts spans, and joins those that are close to each other.
func mergeSpans(spans []Span) (out []Span) {
	slices.SortFunc(spans, func(a, b Span) int { return cmp.Compare(a.From, b.From) })
	for _, s := range spans {
		if n := len(out); n > 0 && s.From <= out[n-1].To+spanGap {
			out[n-1].To = max(out[n-1].To, s.To)
		} else {
			out = append(out, s)
		}
	}
	return out
}

// create writes a new spare copy.
func (t *DoubleBuffer) create(contents []byte) (fs.FileInfo, error) {
	t.Close()
	f, err := os.OpenFile(t.standbyPath(), os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return nil, err
	}
	_, err = f.Write(contents)
	file, statErr := f.Stat()
	return file, cmp.Or(err, statErr, f.Close())
}

// Close removes the spare copy.
func (t *DoubleBuffer) Close() { _ = os.Remove(t.standbyPath()) }
