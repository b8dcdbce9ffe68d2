package atomicfile

import (
	"cmp"
	"io/fs"
	"os"
	"slices"

	"golang.org/x/sys/unix"
)

// spanGap is the largest gap, in bytes, at which two changed ranges are merged into a single write.
const spanGap = 1024

// Span is the byte range [From, To) of a file.
type Span struct{ From, To int }

// DoubleBuffer atomically updates a file by writing only the byte ranges that changed. It keeps the
// previous version as a standby file in the same directory, patches the standby file, and then
// swaps the two files. Neither a concurrent reader nor the next process ever sees a partial update.
// Nothing is synced to disk, so the contents survive a process crash but not a machine crash.
//
// If a reader still has the standby file open, that file isn't patched, and the new version is
// written to a new file in full. The same happens on a file system that doesn't support file leases
// or can't swap two files.
//
// A DoubleBuffer is not safe for concurrent use.
type DoubleBuffer struct {
	Path          string
	live, standby version
}

// version tracks how the live file or the standby file differs from the latest contents.
type version struct {
	// file identifies the file on disk, or is nil if its contents are unknown. If file is set, the
	// file differs from the latest contents only in the ranges listed in spans.
	file  fs.FileInfo
	spans []Span
}

func (t *DoubleBuffer) standbyPath() string { return t.Path + ".next" }

// MarkChanged records that the byte range s has changed, so that [DoubleBuffer.Write] rewrites it.
func (t *DoubleBuffer) MarkChanged(s Span) {
	for _, v := range []*version{&t.live, &t.standby} {
		if v.file != nil {
			v.spans = append(v.spans, s)
		}
	}
}

// Reset marks the entire contents as changed, including their length. The next write is a full one.
func (t *DoubleBuffer) Reset() { t.live, t.standby = version{}, version{} }

// Write atomically replaces the file with contents. Only the file's owner can read the result.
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

// patch writes the changed ranges into the standby file, and reports whether that file now matches
// contents.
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

// mergeSpans sorts spans by offset, and merges spans that are at most spanGap bytes apart.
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

// create writes contents to a new standby file, after removing any existing standby file.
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

// Close removes the standby file.
func (t *DoubleBuffer) Close() { _ = os.Remove(t.standbyPath()) }
