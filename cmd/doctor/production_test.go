package doctor

import (
	"errors"
	"slices"
	"strings"
	"testing"

	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/stream"
)

// Each risk gives one warning and no fault, until that very risk is accepted.
func TestRisks(t *testing.T) {
	advise := func(name string) func(*Report) {
		return func(r *Report) {
			r.Primary = append(r.Primary, &pb.Preflight{Name: name, Level: "warning", Message: "why", Remedy: "how"})
		}
	}
	changes := map[string]func(*Report){
		riskNoSQL:          advise(stream.NeedSQL),
		riskNoGrants:       advise(stream.NeedGrants),
		riskNoBatching:     advise(stream.NeedBatching),
		riskSlotTimeout:    advise("idle_replication_slot_timeout"),
		riskUnlimitedSlots: advise("max_slot_wal_keep_size"),
		riskSubscriptions:  advise(stream.NeedSubscribers),
		riskNoSpare: func(r *Report) {
			r.Status.Primary = &pb.PrimaryStatus{View: &pb.PrimaryView{Phase: pb.PrimaryView_PHASE_MANAGED, Holder: &pb.PrimaryCopy{Name: "db1"}}}
		},
		riskNoRetention: func(r *Report) { r.Retention.Seconds = 0 },
		riskNoStore:     func(r *Report) { r.Stores = []Store{{Node: "node1", Absent: true}} },
		riskNoProof:     func(r *Report) { r.Info.Proof = nil },
		riskNoDump:      func(r *Report) { r.DumpError = errors.New("not found") },
		riskUnusedSettings: func(r *Report) {
			r.Status.Nodes[0].Health.UnusedSettings = []*pb.UnusedSetting{{Keys: []string{"daily"}, Reason: "why", Remedy: "how"}}
		},
		riskUnconditional: func(r *Report) {
			r.Stores[0].Problems = []*pb.StoreProblem{{What: "its URL turns off conditional writes (If-None-Match)", Remedy: "how", Warning: true}}
		},
	}
	warns := func(r Result) bool { return len(r.Warnings) > 0 }
	for i, risk := range Risks {
		if risk == riskNoSandbox || risk == riskNoFUSE {
			continue // they are about the command's machine, and not in a Report
		}
		r := healthy()
		changes[risk](r)
		results := Run(r)
		Accept(results, slices.Concat(Risks[:i], Risks[i+1:]))
		at := slices.IndexFunc(results, warns)
		if at < 0 || len(results[at].Warnings) != 1 || len(faults(t, r)) > 0 {
			t.Fatalf("%s: %+v", risk, results)
		}
		Accept(results, []string{risk})
		if slices.ContainsFunc(results, warns) || !strings.HasSuffix(results[at].What, risk) {
			t.Errorf("%s was accepted: %+v", risk, results)
		}
	}
}
