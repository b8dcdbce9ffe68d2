package relock

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"

	"github.com/starintel/fencerider/fence/atomicfile"
)

// checkpointVersion is the version of the checkpoint file format.
const checkpointVersion = 1

// maxCheckpointBytes is the size of the largest checkpoint file that [OpenCheckpoint] will read.
const maxCheckpointBytes = 64 << 10

// Params holds the settings that identify a relock run. A run can resume from a checkpoint only if
// its Params match those in the file.
type Params struct {
	// Server is the CouchDB server's address, without credentials.
	Server    string `json:"server"`
	Database  string `json:"database"`
	Documents string `json:"documents"`
	Unstamped bool   `json:"unstamped"`
	// Policy is a digest of the policy that the run uses.
	Policy string `json:"policy"`
}

// Checkpoint is a file that records the progress of a relock run, so that an interrupted run can be
// resumed.
type Checkpoint struct {
	path   string
	params Params
	// skipped is the number of documents that were skipped before this run resumed.
	skipped int
}

// checkpointFile is the JSON content of a checkpoint file.
type checkpointFile struct {
	Version int `json:"version"`
	Params
	Last    string `json:"last_document"`
	Skipped int    `json:"skipped"`
}

// ErrCheckpointMismatch is returned if a checkpoint file was written by a run with different
// [Params].
var ErrCheckpointMismatch = errors.New("the checkpoint file was written for a different server, database, document selection or policy; " +
	"use another file, or delete this file to start over")

// OpenCheckpoint opens or creates the checkpoint file at path. It also returns the ID of the last
// document that the previous run finished, or "" for a new checkpoint. It writes the file
// immediately, so that an unwritable path is detected before the run starts.
func OpenCheckpoint(path string, w Params) (*Checkpoint, string, error) {
	p := &Checkpoint{path: path, params: w}
	switch fi, err := os.Stat(path); {
	case errors.Is(err, fs.ErrNotExist):
		return p, "", p.Save("", 0)
	case err != nil:
		return nil, "", fmt.Errorf("read checkpoint file: %w", err)
	case !fi.Mode().IsRegular():
		return nil, "", errors.New("read checkpoint file: the path is not a regular file")
	case fi.Size() > maxCheckpointBytes:
		return nil, "", errors.New("read checkpoint file: the file is too large to be a relock checkpoint")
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
		return nil, "", errors.New("read checkpoint file: the file is not a checkpoint that this version of `fencerider relock` can read")
	}
	if in.Params != w {
		return nil, "", ErrCheckpointMismatch
	}
	p.skipped = in.Skipped
	return p, in.Last, p.Save(in.Last, 0)
}

// Skipped returns the number of documents that were skipped before this run resumed.
func (c *Checkpoint) Skipped() int { return c.skipped }

// Save records the ID of the last finished document, and the number of documents that this run has
// skipped so far. The file is replaced atomically.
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

// Remove deletes the checkpoint file. Call it once the run has finished.
func (c *Checkpoint) Remove() error {
	if err := os.Remove(c.path); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("remove checkpoint file: %w", err)
	}
	return nil
}
