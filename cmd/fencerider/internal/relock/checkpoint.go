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

// maxCheckpointBytes bounds the file that is read.
const maxCheckpointBytes = 64 << 10

// Params identifies a run. A run with other settings must not continue from its checkpoint.
type Params struct {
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
	path   string
	params Params
	// skipped counts the documents that earlier runs have skipped.
	skipped int
}

// checkpointFile is the content of the file.
type checkpointFile struct {
	Version int `json:"version"`
	Params
	Last    string `json:"last_document"`
	Skipped int    `json:"skipped"`
}

// ErrCheckpointMismatch says that a file belongs to a run of other settings.
var ErrCheckpointMismatch = errors.New("the file belongs to a run of another server, database, selection or policy; name another file, or remove it")

// OpenCheckpoint returns the last document that the previous run has finished; empty without a previous run. It also
// writes the file, so a run that cannot keep its checkpoint does not start.
func OpenCheckpoint(path string, w Params) (*Checkpoint, string, error) {
	p := &Checkpoint{path: path, params: w}
	switch fi, err := os.Stat(path); {
	case errors.Is(err, fs.ErrNotExist):
		return p, "", p.Save("", 0)
	case err != nil:
		return nil, "", fmt.Errorf("read checkpoint file: %w", err)
	case !fi.Mode().IsRegular():
		return nil, "", errors.New("read checkpoint file: it is not a regular file")
	case fi.Size() > maxCheckpointBytes:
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
	if in.Params != w {
		return nil, "", ErrCheckpointMismatch
	}
	p.skipped = in.Skipped
	return p, in.Last, p.Save(in.Last, 0)
}

// Skipped returns how many documents earlier runs have skipped.
func (c *Checkpoint) Skipped() int { return c.skipped }

// Save writes the last finished document, and how many documents this run has skipped up to there.
// At every moment the file has either the old or the new content.
func (c *Checkpoint) Save(last string, skipped int) error {
	b, err := json.Marshal(checkpointFile{checkpointVersion, c.params, last, c.skipped + skipped})
	if err == nil {
		err = atomicfile.Write(c.path, append(b, '\n'))
	}
	if err != nil {
		return fmt.Errorf("write checkpoint file: %w", err)
	}
	return nil
}

// Remove removes the file when the run is finished.
func (c *Checkpoint) Remove() error {
	if err := os.Remove(c.path); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("remove checkpoint file: %w", err)
	}
	return nil
}
