package jobs

import "strings"

// Label has the texts by which an operator finds a job, and can send it again. The fields are those of [Request].
type Label struct {
	Queue     string `json:"queue"`
	Kind      string `json:"kind,omitempty"`
	MessageID string `json:"message_id,omitempty"`
}

// String returns a text such as "jobs (tasks.ship, id 4f1c)".
func (l Label) String() string {
	about := l.Kind
	if l.MessageID != "" {
		about = strings.TrimPrefix(about+", id "+l.MessageID, ", ")
	}
	if about == "" {
		return l.Queue
	}
	return l.Queue + " (" + about + ")"
}

func (j *job) label() Label { return Label{j.Queue, j.Kind, j.MessageID} }

func (u *unleasedJob) label() Label { return Label{u.Queue, u.Kind, u.MessageID} }
