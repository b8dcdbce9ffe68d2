package journalstore

import (
	"context"
	"time"

	"github.com/starintel/fencerider/leaseclient"
)

// Server runs the failure journal's commands on Valkey.
type Server interface {
	// RunScript runs scripts/journal.lua of package valkeystore, and returns its reply.
	RunScript(ctx context.Context, batch string) ([]string, error)
	// Read runs a read command on one of the journal's Valkey keys. A hash is returned as
	// alternating fields and values.
	Read(ctx context.Context, command, key string, args ...string) ([]string, error)
}

// Client is a lease store client that shares its Valkey connections with the failure journal. It is
// implemented by *valkeystore.Store.
type Client interface {
	journalServer() Server
}

// Provider implements [Client] for the type that embeds it. It deliberately has no exported
// methods, because embedding would add them to the stable public API of package valkeystore.
type Provider struct {
	server Server
}

// NewProvider returns a Provider that gives the failure journal access to server.
func NewProvider(server Server) Provider { return Provider{server: server} }

func (p Provider) journalServer() Server { return p.server }

// Store reads and writes the failure journal of one namespace. It is safe for concurrent use.
type Store struct {
	server Server
}

// New returns a Store for the failure journal in the client's namespace.
func New(client Client) *Store {
	return &Store{server: client.journalServer()}
}

// Gaps is the name of the journal list that tracks missing records. It counts the job attempts
// whose outcome wasn't stored as an entry.
const Gaps = "gaps"

// MaxTokens is the maximum number of fencing tokens stored in a journal entry.
const MaxTokens = 10

// Entry is a failure journal entry. It aggregates the attempts of one job that had the same
// outcome.
type Entry struct {
	// List and Name identify the entry.
	List string
	Name string
	// Times is the number of attempts that the entry covers, the first at time First and the latest
	// at time Last. Writing an entry with Times set to zero only updates the Row of an existing
	// entry.
	Times int64
	First leaseclient.StoreTime
	Last  leaseclient.StoreTime
	// Tokens contains the fencing tokens of the most recent attempts, newest first.
	Tokens []uint64
	// Row is the encoded description of the most recent attempt.
	Row string
}

// Hour identifies an hour by the number of hours since the Unix epoch.
type Hour int64

const hoursPerDay = 24

// HourOf returns the hour that contains t.
func HourOf(t time.Time) Hour {
	return Hour(t.UnixMilli() / time.Hour.Milliseconds())
}

// Start returns the beginning of the hour, in UTC.
func (h Hour) Start() time.Time {
	return time.UnixMilli(int64(h) * time.Hour.Milliseconds()).UTC()
}

// day returns the day that contains h, as the number of days since the Unix epoch.
func (h Hour) day() int64 { return int64(h) / hoursPerDay }

// Count is the number of job attempts that one journal list recorded for one owner in one hour.
type Count struct {
	Hour Hour
	List string
	// Owner identifies whose attempts are counted. It is an encoded journal row in which only the
	// owner and scope are set.
	Owner    string
	Outcomes int64
}

// MaxSums is the maximum number of [Sum] records stored per hour.
const MaxSums = 500

// Sum is the number and total duration of the attempts for one kind of job in one hour.
type Sum struct {
	Hour Hour
	// Kind identifies the kind of job. It is an encoded journal row in which only the owner, scope
	// and job kind are set.
	Kind     string
	Attempts int64
	Total    time.Duration
}
