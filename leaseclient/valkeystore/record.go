package valkeystore

import (
	"encoding/json"
	"errors"
	"strconv"
	"strings"

	"github.com/starintel/fencerider/leaseclient"
)

// record reads a lease record. The fields are in the order of FIELDS in scripts/lib/values.lua.
func (v *replyReader) record() leaseclient.Lease {
	if v.text() != strconv.Itoa(leaseclient.RecordVersion) {
		v.fail(errors.New("the lease record has an unknown version"))
	}
	l := leaseclient.Lease{
		RecordVersion:     leaseclient.RecordVersion,
		LockKey:           v.text(),
		Identity:          v.identity(),
		LeaseID:           v.text(),
		Owner:             leaseclient.Owner{PrincipalID: v.text(), ClientID: v.text(), CredentialID: v.text(), InstanceID: v.text()},
		Token:             v.unsigned(),
		AcquiredAt:        v.time(),
		RenewedAt:         v.time(),
		ExpiresAt:         v.time(),
		TTLMillis:         v.number(),
		MaxLifetimeMillis: v.number(),
		ExecutionID:       v.text(),
		JobID:             v.text(),
		TraceID:           v.text(),
		RequestID:         v.text(),
	}
	if err := json.Unmarshal([]byte(v.text()), &l.Metadata); err != nil {
		v.fail(errors.New("the lease record has malformed metadata"))
	}
	l.State = v.state()
	return l
}

// identity reads the seven parts of an identity.
func (v *replyReader) identity() leaseclient.Identity {
	return leaseclient.Identity{
		TenantID: v.text(), ProgramID: v.text(), TargetNamespace: v.text(), TargetID: v.text(),
		ActorName: v.text(), WorkflowName: v.text(), OperationClass: v.text(),
	}
}

// state reads the state of a lease.
func (v *replyReader) state() leaseclient.State {
	switch state := leaseclient.State(v.text()); state {
	case leaseclient.StateActive, leaseclient.StateExpired, leaseclient.StateReleased, leaseclient.StateRevoked:
		return state
	}
	v.fail(errors.New("the lease record has an unknown state"))
	return ""
}

// errIdentityMismatch means that a record's identity does not hash to its lock key. Scripts cannot
// check that, because they have no SHA-256.
var errIdentityMismatch = errors.New("lease: another identity")

// lease decodes the lease record at the end of a reply, and returns the first decoding error for
// the whole reply. If lockKey or leaseID isn't empty, the record must match it. This check keeps a
// reply that was meant for another caller from handing out that caller's lease.
func (v *replyReader) lease(lockKey, leaseID string) (leaseclient.Lease, error) {
	l := v.record()
	switch err := v.end(); {
	case err != nil:
		return l, err
	case lockKey != "" && l.LockKey != lockKey, leaseID != "" && l.LeaseID != leaseID:
		return l, errors.New("a Valkey script returned a different lease than the one requested")
	case l.Identity.LockKey() != l.LockKey:
		return l, errIdentityMismatch
	}
	return l, nil
}

// packedLease is like [replyReader.lease], for a record whose fields are packed into a single
// value; see packed in scripts/lib/record.lua.
func (v *replyReader) packedLease(lockKey, leaseID string) (l leaseclient.Lease, packed string, err error) {
	packed = v.text()
	fields := replyReader{left: strings.Split(packed, "\x00"), err: v.end()}
	l, err = fields.lease(lockKey, leaseID)
	return l, packed, err
}
