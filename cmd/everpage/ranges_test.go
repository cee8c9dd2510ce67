package main

import (
	"encoding/json"
	"strings"
	"testing"

	"everpage/cmd/everpage/internal/backups"
	pb "everpage/pageapi/pagepb/everpage/v1"
)

func TestBackupListShowsOnlyCompleteRanges(t *testing.T) {
	const listed = `{"branches": [
		{"branch": 1, "oldest_lsn": "0/100", "newest_lsn": "0/200", "layers": 8, "shards": 4},
		{"branch": 2, "oldest_lsn": "0/300", "layers": 3, "shards": 2}]}`
	var state backups.State
	if err := json.Unmarshal([]byte(listed), &state); err != nil {
		t.Fatal(err)
	}
	var out strings.Builder
	if err := writeBackups(&state, &out); err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{"0/100 to 0/200, 8 layers of 4 shards", "not known to be complete, 3 layers of 2 shards"} {
		if !strings.Contains(out.String(), want) {
			t.Errorf("%q is missing from:\n%s", want, &out)
		}
	}
}

func TestInfoDoesNotCallALostLineageRecoverable(t *testing.T) {
	const loss = "shard 3 has lost its last replica"
	lineage := branchJSON(&pb.BranchInfo{Number: 1, OldestLsn: 0x100, NewestLsn: 0x200, Losses: []string{loss}})
	var out strings.Builder
	if err := printInfo(&out, infoView{Branches: []branchView{lineage}}, "main"); err != nil {
		t.Fatal(err)
	}
	if text := out.String(); strings.Contains(text, "recoverable") || !strings.Contains(text, loss+`; run "everpage doctor"`) {
		t.Errorf("info prints:\n%s", text)
	}
}
