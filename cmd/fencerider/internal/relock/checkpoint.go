package relock

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"

	"github.com/starintel/fencerider/fence/atomicfile"
)

// checkpointVersion is the version of the file format.
const checkpointVersion = 1

// maxCheckpoint bounds the file that is read.
const maxCheckpoint = 64 << 10

// Work identifies a run. A run with other settings must not continue from its checkpoint.
type Work struct {
	// Server is the server of the database, without credentials.
	Server    string `json:"server"`
	Database  string `json:"database"`
	Documents string `json:"documents"`
	Unstamped bool   `json:"unstamped"`
	// Policy is a digest of the policy.
	Policy string `json:"policy"`
}

// Checkpoint is the file that records the progress of a run, so that a later run can continue from there.
type Checkpoint struct {
	path string
	work Work
	// skipped counts the documents that earlier runs have skipped.
	skipped int
}

// checkpointFile is the content of the file.
type checkpointFile struct {
	Version int `json:"version"`
	Work
	Last    string `json:"last_document"`
	Skipped int    `json:"skipped"`
}

// ErrOtherWork says that a file belongs to a run of other settings.
var ErrOtherWork = errors.New("the file belongs to a run of another server, database, selection or policy; name another file, or remove it")

// OpenCheckpoint returns the last document that the previous run has finished; empty without a previous run. It also
// writes the file, so a run that cannot keep its checkpoint does not start.
func OpenCheckpoint(path string, w Work) (*Checkpoint, string, error) {
	p := &Checkpoint{path: path, work: w}
	switch fi, err := os.Stat(path); {
	case errors.Is(err, fs.ErrNotExist):
		return p, "", p.Keep("", 0)
	case err != nil:
		return nil, "", fmt.Errorf("read checkpoint file: %w", err)
	case !fi.Mode().IsRegular():
		return nil, "", errors.New("read checkpoint file: it is not a regular file")
	case fi.Size() > maxCheckpoint:
		return nil, "", errors.New("read checkpoint file: the file is too long")
	}
	f, err := os.Open(path)
	if err != nil {
		return nil, "", fmt.Errorf("read checkpoint file: %w", err)
	}
	defer func() { _ = f.Close() }()
	var in checkpointFile
	dec := json.NewDecoder(f)
	dec.DisallowUnknownFields()
	if err := dec.Decode(&in); err != nil || in.Version != checkpointVersion {
		return nil, "", errors.New("read checkpoint file: the file was not written by this command")
	}
	if in.Work != w {
		return nil, "", ErrOtherWork
	}
	p.skipped = in.Skipped
	return p, in.Last, p.Keep(in.Last, 0)
}

// Skipped returns how many documents earlier runs have skipped.
func (p *Checkpoint) Skipped() int { return p.skipped }

// Keep writes the last finished document, and how many documents this run has skipped up to there.
// At every moment the file has either the old or the new content.
func (p *Checkpoint) Keep(last string, skipped int) error {
	b, err := json.Marshal(checkpointFile{checkpointVersion, p.work, last, p.skipped + skipped})
	if err == nil {
		err = atomicfile.Write(p.path, append(b, '\n'))
	}
	if err != nil {
		return fmt.Errorf("write checkpoint file: %w", err)
	}
	return nil
}

// Remove removes the file when the run is finished.
func (p *Checkpoint) Remove() error {
	if err := os.Remove(p.path); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("remove checkpoint file: %w", err)
	}
	return nil
}
