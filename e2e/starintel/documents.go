package starintel

// Message is a StarIntel document as it is sent through RabbitMQ. It is either an actor's result or
// a scan target.
type Message struct {
	ID   string `json:"_id"`
	Type string `json:"dtype"`
	// Event is the ID of the event that announces this message. It is unique to the message's
	// content.
	Event string `json:"event"`
	Text  string `json:"text,omitempty"`
	// Data is set only if the message is a scan target.
	Data struct {
		Actor     string `json:"actor"`
		Recurring bool   `json:"recurring"`
	} `json:"data,omitzero"`
	Extensions struct {
		// Server is set only in an actor's result. EventID is set only in an event, and the
		// remaining fields only in a message that dispatches a scan target to an actor.
		Server struct {
			Target string `json:"parent_id"`
		} `json:"star_server,omitzero"`
		EventID   string `json:"event_id,omitempty"`
		Execution string `json:"target_execution_id,omitempty"`
		LeaseID   string `json:"target_lease_id,omitempty"`
		Token     int64  `json:"target_fencing_token,omitempty"`
	} `json:"extensions"`
}

// Document is a [Message] as it is stored in CouchDB.
type Document struct {
	Message
	Rev string `json:"_rev,omitempty"`
	// Outbox has one event for each message that has been stored in this document, oldest first.
	Outbox []Entry `json:"outbox,omitempty"`
}

// Entry is an event in a document's outbox. It records whether the event has been published.
type Entry struct {
	Event      string `json:"event"`
	RoutingKey string `json:"routing_key"`
	Published  bool   `json:"published"`
}

// acceptance is the CouchDB document that records that the server has accepted a scan target, along
// with the scheduler's state for that target.
type acceptance struct {
	ID        string `json:"_id"`
	Rev       string `json:"_rev,omitempty"`
	Target    string `json:"target_id"`
	Actor     string `json:"actor"`
	LeaseID   string `json:"lease_id"`
	Token     int64  `json:"fencing_token"`
	Scheduled bool   `json:"scheduled"`
	// Writes lists a random ID for each write to this document.
	Writes []string `json:"writes"`
}

// design is a CouchDB design document.
type design struct {
	ID    string          `json:"_id"`
	Rev   string          `json:"_rev,omitempty"`
	Views map[string]view `json:"views,omitempty"`
}

type view struct {
	Map string `json:"map"`
}

// stored is the set of document types that the model stores in CouchDB.
type stored interface {
	Document | acceptance | design
}
