package starintel

// Result is the message in which an actor reports what it has found.
type Result struct {
	ID string `json:"_id"`
	// Event is unique to the message, and names the event that announces it.
	Event      string `json:"event"`
	Text       string `json:"text,omitempty"`
	Extensions struct {
		Server struct {
			Target string `json:"parent_id"`
		} `json:"star_server"`
	} `json:"extensions"`
}

// Document is a stored result.
type Document struct {
	Result
	Rev string `json:"_rev,omitempty"`
	// Outbox has an entry for each result that the document has stored, in their order.
	Outbox []Entry `json:"outbox"`
}

// Entry is an event in an outbox.
type Entry struct {
	Event     string `json:"event"`
	Published bool   `json:"published"`
}

// Acceptance is the acceptance and the scheduler's state of a target.
type Acceptance struct {
	Rev     string `json:"_rev,omitempty"`
	Target  string `json:"target_id"`
	Actor   string `json:"actor"`
	LeaseID string `json:"lease_id"`
	Token   int64  `json:"fencing_token"`
	// Writes has an entry for each write of the document.
	Writes []Act `json:"writes"`
}

// Act is a step under a lease of StarIntel.
type Act struct {
	Step    Step   `json:"step"`
	LeaseID string `json:"lease_id"`
}
