package valkeystore

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"net"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
)

// forger is a relay in front of a real server that can put another answer in the
// place of the server's own, which has then done what it was asked for.
type forger struct {
	addr string
	mu   sync.Mutex
	// forge returns the answer that the client gets; nil leaves it as it is.
	forge func(to replyKind, answer []string) []byte
}

// replyKind is a kind of reply: to which command or script, and how it begins.
type replyKind struct{ command, code string }

// newForger relays to an address until the test ends.
func newForger(t *testing.T, to string) *forger {
	t.Helper()
	scriptNames() // linking every script must not count towards the timeout of the first forged call
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	f := &forger{addr: ln.Addr().String()}
	var wg sync.WaitGroup
	wg.Go(func() {
		for {
			client, err := ln.Accept()
			if err != nil {
				return
			}
			wg.Go(func() { f.relay(client, to) })
		}
	})
	// The stores are closed by then, and with them their connections.
	t.Cleanup(func() { _ = ln.Close(); wg.Wait() })
	return f
}

// throughForger makes an option that sends everything over a forger.
func throughForger(t *testing.T) (*forger, func(*Options)) {
	t.Helper()
	raw := serverURL(t, "FENCERIDER_TEST_VALKEY_URL")
	f := newForger(t, addrOf(t, raw))
	return f, func(o *Options) { o.URL = strings.Replace(raw, addrOf(t, raw), f.addr, 1) }
}

// set changes what is forged.
func (f *forger) set(forge func(to replyKind, answer []string) []byte) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.forge = forge
}

// relay passes on one request after the other, each with its answer.
func (f *forger) relay(client net.Conn, to string) {
	defer func() { _ = client.Close() }()
	server, err := net.Dial("tcp", to)
	if err != nil {
		return
	}
	defer func() { _ = server.Close() }()
	requests, answers := bufio.NewReader(client), bufio.NewReader(server)
	for {
		raw, request, err := message(requests)
		if err != nil {
			return
		}
		if request[0] == "WAITAOF" {
			raw = array("EVAL", "return {1, 0}", "0") // no forgery depends on the disk
		}
		if _, err := server.Write(raw); err != nil {
			return
		}
		raw, answer, err := message(answers)
		if err != nil {
			return
		}
		f.mu.Lock()
		if f.forge != nil && raw[0] != '-' && request[0] != "HELLO" && request[0] != "CLIENT" && request[0] != "PING" {
			name := request[0]
			if name == "EVALSHA" || name == "EVAL" {
				name = scriptNames()[request[1]]
			}
			code, _, _ := strings.Cut(strings.Join(answer, "\n"), "\n")
			if other := f.forge(replyKind{name, code}, answer); other != nil {
				raw = other
			}
		}
		f.mu.Unlock()
		if _, err := client.Write(raw); err != nil {
			return
		}
	}
}

// message reads one message of the server's protocol, and the texts in it.
func message(r *bufio.Reader) (raw []byte, texts []string, err error) {
	raw, err = r.ReadBytes('\n')
	if err != nil {
		return nil, nil, err
	}
	head := strings.TrimSpace(string(raw[1:]))
	n, _ := strconv.Atoi(head)
	switch raw[0] {
	case '$', '=':
		if n < 0 {
			return raw, nil, nil
		}
		b := make([]byte, n+2)
		_, err = io.ReadFull(r, b)
		return append(raw, b...), []string{string(b[:n])}, err
	case '*', '~', '%':
		if raw[0] == '%' {
			n *= 2
		}
		for range n {
			b, more, err := message(r)
			if err != nil {
				return nil, nil, err
			}
			raw, texts = append(raw, b...), append(texts, more...)
		}
		return raw, texts, nil
	}
	return raw, []string{head}, nil
}

// array writes texts as a script's answer.
func array(texts ...string) []byte {
	b := fmt.Appendf(nil, "*%d\r\n", len(texts))
	for _, s := range texts {
		b = fmt.Appendf(b, "$%d\r\n%s\r\n", len(s), s)
	}
	return b
}

// scriptNames are the names of all scripts, by what a server is asked for.
var scriptNames = sync.OnceValue(func() map[string]string {
	names := make(map[string]string)
	files, err := fs.Glob(scriptFiles, "scripts/*.lua")
	if err != nil {
		panic(err)
	}
	for _, file := range files {
		name := strings.TrimSuffix(strings.TrimPrefix(file, "scripts/"), ".lua")
		s := mustScript(name).linked()
		names[s.sha], names[s.source] = name, name
	}
	return names
})

// forgery is an answer in the place of a sound one.
type forgery struct {
	what   string
	answer []byte
	// lies says that the answer would be a sound one if it were true, so that the
	// client cannot know what the server has done.
	lies bool
}

// judged is what a client reads: a number, JSON, an entry of the log, a state, a digest.
var judged = regexp.MustCompile(`^(\d{1,16}|[\[{].*|1 \d.*|active|expired|released|revoked|[0-9A-Za-z_-]{43})$`)

// forgeries returns what may stand in the place of an answer.
func (w *populatedLock) forgeries(v []string) []forgery {
	out := []forgery{
		{what: "a number", answer: []byte(":1\r\n")}, {what: "nothing", answer: []byte("_\r\n")}, {what: "a text", answer: []byte("$1\r\nx\r\n")},
		{what: "an error", answer: []byte("-ERR x\r\n")}, {what: "a list of lists", answer: []byte("*2\r\n*0\r\n*0\r\n")},
		{what: "an empty list", answer: array()}, {what: "the code alone", answer: array(v[0])},
	}
	if len(v) < 2 {
		return out
	}
	// The fields of a packed record are forged one by one.
	packedAt := len(v) - 1
	v, array := slices.Concat(v[:packedAt], strings.Split(v[packedAt], "\x00")), func(texts ...string) []byte {
		if len(texts) <= packedAt+1 {
			return array(texts...)
		}
		return array(append(texts[:packedAt:packedAt], strings.Join(texts[packedAt:], "\x00"))...)
	}
	with := func(i int, s string) []byte { return array(slices.Concat(v[:i], []string{s}, v[i+1:])...) }
	out = append(out, forgery{what: "another code", answer: with(0, "x")})
	// Each of them needs values, or is an answer to somebody else, or says to come again.
	for _, code := range []string{
		"moved", "history_changed", "unavailable", "corrupt", "unproved", "regressed", "forgotten", "unregistered", "settling",
		"in_flight", "unsettled", "early", "log_full", "exhausted",
	} {
		out = append(out, forgery{what: code, answer: array(code, v[1]), lies: true})
	}
	out = append(out, forgery{what: "unregistered each time", answer: array("unregistered", v[1], "x", "x"), lies: true})
	if len(v) > 2 {
		out = append(out, forgery{what: "one value less", answer: array(v[:len(v)-1]...)}, forgery{what: "no values", answer: array(v[:2]...)})
	}
	for i, s := range v {
		if judged.MatchString(s) {
			out = append(out, forgery{what: fmt.Sprintf("value %d malformed", i), answer: with(i, "x")})
			if n, err := strconv.ParseInt(s, 10, 64); err == nil {
				// Three times the other one is 2 to whoever does not look.
				out = append(out, forgery{what: fmt.Sprintf("value %d negative", i), answer: with(i, strconv.FormatInt(-1-n, 10))},
					forgery{what: fmt.Sprintf("value %d over the limit", i), answer: with(i, "6148914691236517206")})
			}
		}
	}
	if v[0] == "ready" && len(v) > 4 {
		out = append(out, forgery{what: "more shards than there can be", answer: with(3, strconv.Itoa(MaxShards+1))},
			forgery{what: "an epoch that there cannot be", answer: with(4, strconv.Itoa(leaseclient.MaxEpoch+1))})
	}
	others := map[string]string{w.id.TargetID: w.other.TargetID, w.id.Canonical(): w.other.Canonical()}
	exchanged := func() []string {
		out := slices.Clone(v)
		for i, s := range v {
			out[i] = cmp.Or(others[s], s)
		}
		return out
	}
	if of := exchanged(); !slices.Equal(of, v) {
		out = append(out, forgery{what: "that of another identity", answer: array(of...)})
		others[w.id.LockKey()] = w.other.LockKey()
		for _, l := range []leaseclient.Lease{w.active, w.forced, w.released} {
			others[l.LeaseID] = "lease_002_other"
		}
		out = append(out, forgery{what: "that of another lock", answer: array(exchanged()...)})
	}
	return out
}

// harmless are forgeries of what nobody goes by: a list that is merely shorter, a count
// for people, where a last page ends, and whose log it is that has no entries. An ending
// that is told to come again has ended by then, which is what it finds.
var harmless = regexp.MustCompile(`^(end: (one value less|no values|value 2 .*)|receipts: (moved|history_changed)` +
	`|(quarantined_locks|unsettled|damaged): (one value less|no values)|unsettled: value [35] .*` +
	`|marker: (one value less|value [5-9] .*|unavailable|corrupt)` +
	`|(prove|recovering|recovered): (one value less|no values|value 2 .*)|logged: (value (3|5|9|1\d|20) .*|that of .*)` +
	`|WAITAOF: .* over the limit|claim without entries: (value 5 .*|that of .*))$`)

// upkeep is what is asked of a whole namespace, and succeeds while nothing is damaged.
var upkeep = map[string]func(ctx context.Context, w *populatedLock) error{
	"init": func(ctx context.Context, w *populatedLock) error {
		_, err := w.Init(ctx, InitOptions{Shards: 4})
		return err
	},
	"prove":            func(ctx context.Context, w *populatedLock) error { _, err := w.Prove(ctx, nil); return err },
	"list commit logs": func(ctx context.Context, w *populatedLock) error { _, _, err := w.Logged(ctx, 2); return err },
	"survey":           func(ctx context.Context, w *populatedLock) error { _, err := w.Survey(ctx, 4); return err },
	"list damaged":     func(ctx context.Context, w *populatedLock) error { _, err := w.Damaged(ctx, 4); return err },
	"preview": func(ctx context.Context, w *populatedLock) error {
		_, err := w.Preview(ctx, 4, w.id.LockKey(), w.id, 1)
		return err
	},
	"recover": func(ctx context.Context, w *populatedLock) error {
		r, err := w.StartRecovery(ctx, 4, 1)
		if err == nil {
			_, err = r.Raise(ctx, w.id.LockKey(), w.id, 1)
		}
		if err == nil {
			err = r.Finish(ctx, 2)
		}
		return err
	},
}

// TestForgedReplyIsNeverAcceptedAsAResult: whatever a damaged or foreign server answers,
// an operation ends with an error that says that nothing was done, or that nobody knows;
// and where it says the former, that is true.
func TestForgedReplyIsNeverAcceptedAsAResult(t *testing.T) {
	t.Parallel()
	w := newPopulatedLock(t)
	w.raw(t, "CONFIG", "SET", "appendonly", "yes", "appendfsync", "no")
	link, through := throughForger(t)
	sound, ran := w.Store, 0
	// Each run has a new store, which takes over the connections of the one before it.
	var open *connection
	defer func() {
		if open != nil {
			open.close()
		}
	}()
	all := maps.Clone(ops)
	for name, run := range upkeep {
		all[name] = operation{run: func(t *testing.T, w *populatedLock) error { return run(t.Context(), w) }}
	}
	for state, asked := range map[string]map[string]operation{"held": all, "free": ops} {
		w.restore(t, w.state(state))
		before := w.digests(t)
		for name, op := range asked {
			run := func() error {
				w.restore(t, w.state(state))
				w.Store = w.newSecondStore(t, through, func(o *Options) {
					o.ClaimTime, o.Registry = time.Hour, &fixedRegistry{known: leaseclient.Registered{Identity: w.id}}
				})
				w.client.Store(open)
				defer func() { open = w.client.Swap(nil); w.Close(); w.Store = sound }()
				return op.run(t, w)
			}
			answers := make(map[replyKind][]string)
			link.set(func(to replyKind, v []string) []byte { answers[to] = v; return nil })
			err := run()
			assert.Equal(t, op.sound[state], leaseclient.CodeOf(err), "%s: %s %v", state, name, err)
			for k, v := range answers {
				if name != "acquire" && upkeep[name] == nil && (k.command == "INFO" || k.command == "marker") {
					continue // every operation begins with them, in one place
				}
				if name == "init" && k.command == "WAITAOF" {
					continue // init only asks whether the server knows the command
				}
				for _, forged := range w.forgeries(v) {
					command := k.command
					if command == "claim" && v[6] == "0" {
						command = "claim without entries"
					}
					if harmless.MatchString(command + ": " + forged.what) {
						continue
					}
					ran++
					link.set(func(to replyKind, _ []string) []byte {
						if to == k {
							return forged.answer
						}
						return nil
					})
					err := run()
					fail := func(problem string) {
						t.Errorf("%s, %s: %s answered %s instead of %s: %v%s", state, name, k.command, forged.what, k.code, err, problem)
					}
					switch leaseclient.CodeOf(err) {
					case leaseclient.CodeOutcomeUnknown:
					case leaseclient.CodeUnavailable:
						now := w.digests(t)
						if errors.Is(err, ErrCorrupt) {
							// It is listed, and nobody settles it.
							delete(now, w.shardKey(t, "corrupt", w.id))
							now[w.key(t, "claim", w.id)] = before[w.key(t, "claim", w.id)]
						}
						if !forged.lies && name != "recover" && !maps.Equal(now, before) {
							fail(", and yet something was done")
						}
					default:
						fail("")
					}
				}
			}
		}
	}
	if ran < 3000 {
		t.Errorf("only %d answers were forged", ran)
	}
}

// TestMalformedExpiryListDoesNotFailAGrant: the leases that a call was the first to
// see expired come behind the time of its answer.
func TestMalformedExpiryListDoesNotFailAGrant(t *testing.T) {
	t.Parallel()
	link, through := throughForger(t)
	var expired []leaseclient.Lease
	f := newFixture(t, through, func(o *Options) { o.OnExpired = func(l leaseclient.Lease) { expired = append(expired, l) } })
	id := testIdentity("a")
	l := f.acquire(t, id, "one").Lease
	for _, notice := range []string{"", "x", "{}", "[[]]", `[["1"]]`, `[["x"` + strings.Repeat(`,"x"`, recordFields-1) + "]]"} {
		link.set(func(to replyKind, v []string) []byte {
			at, _, found := strings.Cut(v[1], " ")
			if notice == "" || to.command != "acquire" || !found {
				return nil
			}
			v[1] = at + " " + notice
			return array(v...)
		})
		f.expire(t, l)
		expired = nil
		next := f.acquire(t, id, "one").Lease
		if next.Token != l.Token+1 || (len(expired) == 1 && expired[0].LeaseID == l.LeaseID) != (notice == "") {
			t.Errorf("%q: token %d after %d, expired %+v", notice, next.Token, l.Token, expired)
		}
		l = next
	}
}
