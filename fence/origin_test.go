package fence

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/fence/policy"
	"github.com/starintel/fencerider/leaseclient"
)

func lockNumber(n int) string { return leaseclient.Identity{TargetID: strconv.Itoa(n)}.LockKey() }

func TestOriginsSupersedeExactlyTheLowerTokensOfStoredLocks(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 1))
	var stored Origins
	highest := map[string]uint64{}

	for step := range 500 {
		o := Origin{LockKey: lockNumber(random.IntN(MaxOrigins)), Token: uint64(step/50 + random.IntN(4)), LeaseID: "lease_1"}
		if o.Token == 0 {
			o = Origin{}
		}

		require.Equal(t, o.Token < highest[o.LockKey], stored.Supersedes(o), "step %d", step)
		if !stored.Supersedes(o) {
			stored, highest[o.LockKey] = stored.With(o), o.Token
		}
	}
	assert.Equal(t, 1, strings.Count(stored.encoded, "lease_1"), "only the latest origin has ids")
}

func TestOriginsForgetTheLockThatWasStoredFirst(t *testing.T) {
	var stored Origins

	for n := range MaxOrigins + 1 {
		stored = stored.With(Origin{LockKey: lockNumber(n), Token: 2})
	}

	assert.Len(t, stored.All(), MaxOrigins)
	assert.False(t, stored.Supersedes(Origin{LockKey: lockNumber(0), Token: 1}))
	assert.True(t, stored.Supersedes(Origin{LockKey: lockNumber(1), Token: 1}))
}

// Whatever a document has in its field origins, the stamp is readable and small, and a settler writes the same bytes.
func FuzzOriginsOfAStamp(f *testing.F) {
	valid := fmt.Sprintf(`{"lock_key":%q,"fencing_token":5,"lease_id":"lease_1"}`, lockNumber(1))
	for _, seed := range []string{`[` + valid + `]`, `[7,` + valid + `,` + valid + `]`, `"text"`, `null`, `[{"lock_key":"a","fencing_token":-1}]`} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, field string) {
		if !json.Valid([]byte(field)) || strings.Count(field, "[")+strings.Count(field, "{") > 1000 {
			return
		}

		stamp, err := ParseDocument([]byte(`{"lock_key":"k","lease_id":"l","commit_id":"c","fencing_token":1,"origins":` + field + `}`))

		require.NoError(t, err)
		assert.Less(t, len(stamp.Document()), 4096)
		assert.Equal(t, len(stamp.Origins.All()) > 0, strings.Contains(string(stamp.Document()), "origins"))
		again, err := ParseDocument(stamp.Document())
		require.NoError(t, err)
		assert.Equal(t, stamp.Origins, again.Origins)
	})
}

func TestOriginOfAJobComesFromItsHeaders(t *testing.T) {
	p, err := policy.Parse([]byte(`version: 2
rabbit: {acks: [{queue: results, identity: {target_id: own}, acquire: on_delivery, retry_and_reply: with_job}]}
couch: {rules: [{database: results, identity: {target_id: own}, origin: ordered}]}`), policy.ParseOptions{})
	require.NoError(t, err)
	d, err := p.ResolveAck(policy.Delivery{Queue: "results"})
	require.NoError(t, err)
	type headers = map[string]string
	read := func(p *policy.Policy, d policy.Decision, h headers) *JobOrigin {
		return OriginOfJob(p, d, func(name string) policy.Value { return policy.Value{Kind: policy.Text, Text: h[name]} })
	}
	stamp := headers{HeaderLockKey: lockNumber(1), HeaderToken: "5", HeaderLeaseID: "lease_1", HeaderTrace: "no id", HeaderCommitID: "commit_1"}
	origin := JobOrigin{Origin: Origin{LockKey: lockNumber(1), Token: 5, LeaseID: "lease_1"}, CommitID: "commit_1"}

	for name, c := range map[string]struct {
		headers headers
		want    JobOrigin
	}{
		"a stamp":           {stamp, origin},
		"a copy":            {headers{HeaderOrigin: origin.ForCopy(), HeaderLockKey: lockNumber(2), HeaderToken: "9"}, origin},
		"a copy of none":    {headers{HeaderOrigin: new(JobOrigin).ForCopy(), HeaderLockKey: lockNumber(2), HeaderToken: "9"}, JobOrigin{}},
		"a damaged copy":    {headers{HeaderOrigin: "{", HeaderLockKey: lockNumber(2), HeaderToken: "9"}, JobOrigin{}},
		"no stamp":          {nil, JobOrigin{}},
		"a short stamp":     {headers{HeaderToken: "5"}, JobOrigin{MissingReason: NoOriginShortStamp}},
		"the job's lock":    {headers{HeaderToken: "5", HeaderLockKey: d.Identity.LockKey()}, JobOrigin{MissingReason: NoOriginOwnLock}},
		"a damaged lock":    {headers{HeaderToken: "5", HeaderLockKey: "lock"}, JobOrigin{}},
		"a negative token":  {headers{HeaderToken: "-5", HeaderLockKey: lockNumber(1)}, JobOrigin{}},
		"too large a token": {headers{HeaderToken: strings.Repeat("9", 30), HeaderLockKey: lockNumber(1)}, JobOrigin{}},
	} {
		assert.Equal(t, &c.want, read(p, d, c.headers), name)
	}

	assert.Empty(t, read(nil, d, stamp).ForCopy(), "a policy without the field adds no header")
	assert.Equal(t, &JobOrigin{MissingReason: NoOriginRule}, read(p, policy.Decision{WithJob: true}, stamp))
	assert.Equal(t, &JobOrigin{MissingReason: NoOriginRule}, read(p, policy.Decision{OnePerKey: true}, stamp))
}

func TestOnlyAJobThatWasPassedOnHasASecondLock(t *testing.T) {
	p, err := policy.Parse([]byte(`version: 2
rabbit: {acks: [{queue: results, key: id}]}
couch: {rules: [{database: results, key: id, origin: ordered}]}`), policy.ParseOptions{})
	require.NoError(t, err)
	d := policy.Decision{OnePerKey: true, WithJob: true}
	own, other, sender := d.Identity.LockKey(), lockNumber(2), Origin{LockKey: lockNumber(1), Token: 5}
	read := func(retryLock, stampLock string) JobOrigin {
		carried := JobOrigin{Origin: sender, RetryLock: retryLock}
		h := map[string]string{HeaderOrigin: carried.ForCopy(), HeaderLockKey: stampLock, HeaderToken: "9"}
		return *OriginOfJob(p, d, func(name string) policy.Value { return policy.Value{Kind: policy.Text, Text: h[name]} })
	}

	passedOn := read(other, other)

	assert.Equal(t, JobOrigin{Origin: Origin{LockKey: sender.LockKey, Token: 5, ViaLock: other, ViaToken: 9}}, passedOn)
	assert.Equal(t, []Origin{sender, {LockKey: other, Token: 9}}, Origins{}.With(passedOn.Origin).All(), "what older sidecars read")
	assert.Equal(t, JobOrigin{Origin: sender}, read(own, other), "a delayed retry")
	assert.Equal(t, JobOrigin{Origin: sender}, read(other, own), "a stamp of the job's own lock")
	assert.Equal(t, JobOrigin{Origin: sender}, read(other, ""), "a short stamp")
	assert.Equal(t, JobOrigin{Origin: sender}, read(other, "damaged"))
}
