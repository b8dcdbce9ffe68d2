package starintel

// Message is a document on its way through RabbitMQ: a result of an actor, or a target.
type Message struct {
	ID   string `json:"_id"`
	Type string `json:"dtype"`
	// Event is unique to the content, and names the event that announces it.
	Event string `json:"event"`
	Text  string `json:"text,omitempty"`
	// Data is set in a target.
	Data struct {
		Actor     string `json:"actor"`
		Recurring bool   `json:"recurring"`
	} `json:"data,omitzero"`
	Extensions struct {
		// Server is set in a result, EventID in an event, and the other fields in a dispatch.
		Server struct {
			Target string `json:"parent_id"`
		} `json:"star_server,omitzero"`
		EventID   string `json:"event_id,omitempty"`
		Execution string `json:"target_execution_id,omitempty"`
		LeaseID   string `json:"target_lease_id,omitempty"`
		Token     int64  `json:"target_fencing_token,omitempty"`
	} `json:"extensions"`
}

// Document is a stored message.
type Document struct {
	Message
	Rev string `json:"_rev,omitempty"`
	// Outbox has an entry for each message that the document has stored, in their order.
	Outbox []Entry `json:"outbox,omitempty"`
}

// Entry is an event in an outbox.
type Entry struct {
	Event      string `json:"event"`
	RoutingKey string `json:"routing_key"`
	Published  bool   `json:"published"`
}

// acceptance is the acceptance and the scheduler's state of a target.
type acceptance struct {
	ID        string `json:"_id"`
	Rev       string `json:"_rev,omitempty"`
	Target    string `json:"target_id"`
	Actor     string `json:"actor"`
	LeaseID   string `json:"lease_id"`
	Token     int64  `json:"fencing_token"`
	Scheduled bool   `json:"scheduled"`
	// Writes has a random id for each write of the document.
	Writes []string `json:"writes"`
}

// design is a design document.
type design struct {
	ID    string          `json:"_id"`
	Rev   string          `json:"_rev,omitempty"`
	Views map[string]view `json:"views,omitempty"`
}

type view struct {
	Map string `json:"map"`
}

// stored is a document of CouchDB.
type stored interface {
	Document | acceptance | design
}
