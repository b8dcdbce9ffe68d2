package journalstore

import (
	"context"
	"time"

	"github.com/starintel/fencerider/leaseclient"
)

// Server sends the journal's calls to the lease store.
type Server interface {
	// RunScript runs scripts/journal.lua of package valkeystore, and returns its reply.
	RunScript(ctx context.Context, batch string) ([]string, error)
	// Read runs a plain command on one of the journal's keys. A reply with a hash has each field before its value.
	Read(ctx context.Context, command, key string, args ...string) ([]string, error)
}

// Client is a client of the lease store that lends its connections to the journal. *valkeystore.Store is one.
type Client interface {
	journalServer() Server
}

// Provider makes the type that embeds it a [Client]. It has no exported method, because each exported name of package valkeystore
// is promised to other programs.
type Provider struct {
	server Server
}

// NewProvider returns the loan of a server.
func NewProvider(server Server) Provider { return Provider{server: server} }

func (p Provider) journalServer() Server { return p.server }

// Store has the journal of a namespace. It is safe for concurrent use.
type Store struct {
	server Server
}

// New returns the journal of a client's namespace.
func New(client Client) *Store {
	return &Store{server: client.journalServer()}
}

// Gaps is the list that counts the endings without an entry.
const Gaps = "gaps"

// MaxTokens bounds the fencing tokens of an entry.
const MaxTokens = 10

// Entry stands for the equal endings of one job.
type Entry struct {
	// List and Name identify the entry.
	List string
	Name string
	// Times counts the endings from First to Last. An entry without an ending only replaces the Row of a stored one.
	Times int64
	First leaseclient.StoreTime
	Last  leaseclient.StoreTime
	// Tokens has the fencing tokens of the latest endings, the newest first.
	Tokens []uint64
	// Row describes the latest ending.
	Row string
}

// Hour numbers the hours since 1970.
type Hour int64

const hoursPerDay = 24

// HourOf returns the hour of a time.
func HourOf(t time.Time) Hour {
	return Hour(t.UnixMilli() / time.Hour.Milliseconds())
}

// Start returns the beginning of the hour, in UTC.
func (h Hour) Start() time.Time {
	return time.UnixMilli(int64(h) * time.Hour.Milliseconds()).UTC()
}

// day numbers the days since 1970.
func (h Hour) day() int64 { return int64(h) / hoursPerDay }

// Count counts the endings of one list in one hour.
type Count struct {
	Hour Hour
	List string
	// Owner is a row that has only an owner and a scope.
	Owner    string
	Outcomes int64
}

// MaxSums bounds the sums of one hour.
const MaxSums = 500

// Sum adds up the runs of one kind of job in one hour.
type Sum struct {
	Hour Hour
	// Kind is a row that has only an owner, a scope and a kind.
	Kind     string
	Attempts int64
	Total    time.Duration
}
