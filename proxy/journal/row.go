// Package journal keeps the runs that were not acknowledged, or have lost a result, in the lease store. No lease, write or job
// waits for it, and nothing is decided by it.
//
// Each outcome has its own bounded list, and equal endings of one job share a row. So a flood displaces only its like.
//
// # Stored format
//
// The keys are in shard 0, and begin with "journal:". A list is an outcome, or "gaps". Times are milliseconds by the
// sidecar's clock, like those of its log; those of "gaps" are by the store's.
//
//	LIST         hash   rows by name: "TIMES FIRST LAST TOKENS JSON". A comma ends each token, and the latest is first.
//	                    The JSON is an array of texts, see [Row.texts]; later versions may append to it.
//	LIST:order   zset   the names by LAST. A name begins with the hashes of the job's key and of the write's key.
//	day:DAY      hash   "HOUR OUTCOME JSON" counts the endings of an hour, with or without a row. Both count from 1970.
//	writer:ID    hash   the number of a process's last batch
//
// A row of "gaps" counts the endings that have got no row. Its JSON, like that of a counter, has only an owner and a scope.
package journal

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"strconv"
	"strings"
	"time"

	"github.com/starintel/fencerider/fence/jobs"
	"github.com/starintel/fencerider/leaseclient"
)

const (
	// MaxRows bounds the rows of one outcome.
	MaxRows = 2500
	// Keep bounds the age of a row.
	Keep = 14 * 24 * time.Hour
	// maxTokens is the number of tokens that a row keeps. maxText leaves room for them, so that a row has at most 1,000 bytes.
	maxTokens, maxText = 10, 780
	gaps               = "gaps"
	// sameKey is stored as the key of a write that has the key of its job.
	sameKey = "="
	// keyHashBytes is the length of a key's hash in the name of a row, and nameHashBytes that of the rest.
	keyHashBytes, nameHashBytes = 4, 12
	// Cut ends a text that was too long for its row.
	Cut = "..."
)

// Outcomes are those that the journal keeps, the worst first.
var Outcomes = []jobs.Outcome{jobs.ResultLost, jobs.Rejected, jobs.Repeated, jobs.Requeued}

// Sidecar names the process that has seen a run.
type Sidecar struct {
	Principal string `json:"owner_principal_id"`
	Instance  string `json:"service_instance_id"`
	Host      string `json:"host"`
	PID       int    `json:"pid"`
}

// Row is the latest of some equal endings of a job. [jobs.Record] describes the fields.
type Row struct {
	At      leaseclient.StoreTime `json:"at"`
	Outcome jobs.Outcome          `json:"outcome"`
	Cause   string                `json:"cause,omitempty"`
	// Lock has no target if the job had no lease. Its other components are then those of the sidecar.
	Lock leaseclient.Identity `json:"lock_identity"`
	jobs.Label
	Suspects  string               `json:"suspects,omitempty"`
	WriteLock leaseclient.Identity `json:"write_lock_identity,omitzero"`
	Refusal   string               `json:"refusal,omitempty"`
	WaitedMS  int64                `json:"waited_ms"`
	InHandMS  int64                `json:"in_hand_ms"`
	Sidecar
	// Times counts the endings since First. Tokens has the fencing tokens of the latest ones, the newest first.
	Times  int64                 `json:"times"`
	First  leaseclient.StoreTime `json:"first_at"`
	Tokens []uint64              `json:"fencing_tokens,omitempty"`
}

// Key returns the job's key, or else that of its write. It is empty if the row has neither.
func (r Row) Key() string { return cmp.Or(r.Lock.TargetID, r.WriteLock.TargetID) }

// Job names the job, or those that may have made the write. For a lost result, that is [jobs.LostResult.Authors].
func (r Row) Job() string { return cmp.Or(r.Suspects, r.Label.String()) }

// texts returns the stored fields in their order. numbers stands for the pid and the two times.
func (r *Row) texts(numbers *[3]string) []*string {
	all := []*string{&r.Principal}
	for _, id := range []*leaseclient.Identity{&r.Lock, &r.WriteLock} {
		all = append(all, &id.TenantID, &id.ProgramID, &id.TargetNamespace, &id.TargetID, &id.ActorName, &id.WorkflowName, &id.OperationClass)
	}
	return append(all, &r.Queue, &r.Kind, &r.MessageID, &r.Cause, &r.Refusal, &r.Suspects, &r.Instance, &r.Host, &numbers[0], &numbers[1], &numbers[2])
}

// encode returns the stored JSON. It cuts the texts for people until the row fits, and reports false if the keys alone are too long.
func (r Row) encode() (string, bool) {
	numbers := [3]string{decimal(r.PID), decimal(r.WaitedMS), decimal(r.InHandMS)}
	if r.WriteLock.TargetID != "" && r.WriteLock.TargetID == r.Lock.TargetID {
		r.WriteLock.TargetID = sameKey
	}
	for limit := maxText; limit > 8; limit -= limit / 8 {
		for _, s := range []*string{&r.Refusal, &r.Suspects, &r.Queue, &r.Kind, &r.MessageID, &r.Instance, &r.Host} {
			if len(*s) > limit {
				*s = strings.ToValidUTF8((*s)[:limit-len(Cut)], "") + Cut
			}
		}
		if text, _ := json.Marshal(r.texts(&numbers)); len(text) <= maxText { // texts always have a JSON form
			return string(text), true
		}
	}
	return "", false
}

// decodeText reads the stored JSON, and reports whether it is that of a row.
func decodeText(text string) (r Row, ok bool) {
	var numbers [3]string
	var stored []string
	fields := r.texts(&numbers)
	if json.Unmarshal([]byte(text), &stored) != nil || len(stored) < len(fields) {
		return Row{}, false
	}
	for i, field := range fields {
		*field = stored[i]
	}
	if r.WriteLock.TargetID == sameKey {
		r.WriteLock.TargetID = r.Lock.TargetID
	}
	r.PID, r.WaitedMS, r.InHandMS = int(number(numbers[0])), number(numbers[1]), number(numbers[2])
	return r, true
}

// decode reads a stored row, and reports whether it is one.
func decode(stored string) (Row, bool) {
	parts := strings.SplitN(stored, " ", 5)
	if len(parts) < 5 {
		return Row{}, false
	}
	r, ok := decodeText(parts[4])
	r.Times, r.First, r.At = number(parts[0]), leaseclient.StoreTime(number(parts[1])), leaseclient.StoreTime(number(parts[2]))
	for text := range strings.SplitSeq(parts[3], ",") {
		if token, err := strconv.ParseUint(text, 10, 64); err == nil {
			r.Tokens = append(r.Tokens, token)
		}
	}
	return r, ok
}

// number reads a stored number. A damaged one is zero.
func number(text string) int64 {
	n, _ := strconv.ParseInt(text, 10, 64)
	return n
}

func decimal[T ~int | ~int64](n T) string { return strconv.FormatInt(int64(n), 10) }

func hash(text string, bytes int) string {
	sum := sha256.Sum256([]byte(text))
	return hex.EncodeToString(sum[:bytes])
}
