package leaseclient_test

import (
	"bytes"
	"encoding/json"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/starintel/fencerider/leaseclient"
)

func TestRecordHasExactlyTheMembersOfTheGoldenFile(t *testing.T) {
	golden, err := os.ReadFile("testdata/record.json")
	require.NoError(t, err)
	var members map[string]json.RawMessage
	require.NoError(t, json.Unmarshal(golden, &members))
	if len(members) != 26 {
		t.Errorf("the golden file has %d members", len(members))
	}
	id, err := leaseclient.Identity{
		TenantID: "tenant-main", ProgramID: "program-a", TargetNamespace: "starintel-target", TargetID: "target_01", ActorName: "usernamegen",
	}.Normalize()
	require.NoError(t, err)
	var l leaseclient.Lease
	d := json.NewDecoder(bytes.NewReader(golden))
	d.DisallowUnknownFields()
	require.NoError(t, d.Decode(&l))
	if l.Identity != id || l.LockKey != id.LockKey() || l.Token != 42 || l.RecordVersion != leaseclient.RecordVersion {
		t.Errorf("read as %+v, the lock key is %s", l, id.LockKey())
	}
	again, err := json.MarshalIndent(l, "", "  ")
	require.NoError(t, err)
	if string(again)+"\n" != string(golden) {
		t.Errorf("written as\n%s\nwant\n%s", again, golden)
	}
}

func TestContractDocumentHasTheVersionOfTheCode(t *testing.T) {
	b, err := os.ReadFile("CONTRACT.md")
	require.NoError(t, err)
	text := string(b)
	if !strings.Contains(text, "\nContract version: "+leaseclient.ContractVersion+"\n") {
		t.Errorf("CONTRACT.md is not of version %s", leaseclient.ContractVersion)
	}
	seen := map[string]bool{}
	for _, m := range regexp.MustCompile(`(?m)^- \*\*Rule ([A-Z]{2}-\d+):\*\* \S`).FindAllStringSubmatch(text, -1) {
		if seen[m[1]] {
			t.Errorf("rule %s is there twice", m[1])
		}
		seen[m[1]] = true
	}
	if bullets := strings.Count(text, "\n- "); len(seen) != bullets || bullets == 0 {
		t.Errorf("%d rules in %d lines", len(seen), bullets)
	}
}
