package sim

// This file runs "everpage backup copy" beside the script. After every update, complete or not, a node is recovered from
// the copy. It must serve what the cluster had claimed of its store when the last complete update began.

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"everpage/backup/store"
	"everpage/backup/storecopy"
	"everpage/deploy/test/sim/simpg"
	"everpage/deploy/test/storetest"
	"everpage/pageapi"
	"everpage/pageapi/copyrecord"
	pb "everpage/pageapi/pagepb/everpage/v1"
)

const copyLocation = "memory://copy"

// secondCopy is the destination of all updates.
type secondCopy struct {
	objects *storetest.Memory
	debts   map[*source][]debt // nil until an update completes
	update  *copyUpdate        // nil unless one awaits its check
	doubted bool               // the last recovery has reported a loss, which the original may have had too
}

// copyUpdate is one command, or several that run at once.
type copyUpdate struct {
	claimed map[*source][]debt // when it began
	running sync.WaitGroup
	results []storecopy.Result
	errs    []error

	prune     bool
	killAt    string // it is killed before it writes a name with this text
	killAfter int64  // or after so many writes and deletions
	mode      storeMode

	writes    atomic.Int64
	wroteRoot atomic.Bool
}

// startCopy first finishes the previous update.
func (w *world) startCopy(a *arguments) {
	w.finishCopy()
	if w.second.objects == nil {
		w.second.objects = storetest.NewMemory()
	}
	u := &copyUpdate{prune: a.flag("prune"), killAt: a.option("kill-at", ""), killAfter: int64(a.number(a.option("kill-after", "1000000")))}
	if name := a.option("store", ""); name != "" {
		u.mode = storeModes[name]
		if u.mode == nil {
			w.failf("unknown mode %q; see storeModes", name)
		}
	}
	commands := a.number(a.option("commands", "1"))
	u.results = make([]storecopy.Result, commands)
	u.errs = make([]error, commands)
	w.refreshClaims()
	u.claimed = w.storeDebts()
	w.second.update = u
	for i := range commands {
		ctx, kill := context.WithCancel(w.ctx)
		opt := storecopy.Options{Dir: w.dir, Prune: u.prune, Patience: time.Minute}
		opt.From = u.connect(w.requireBucket().objects, func(_, name string) { w.failf("the copy has changed %s in the original", name) })
		opt.To = u.connect(w.second.objects, func(operation, name string) {
			if operation == "delete" && !u.prune {
				w.failf("the copy has deleted %s", name)
			}
			if u.writes.Add(1) > u.killAfter || (u.killAt != "" && strings.Contains(name, u.killAt)) {
				kill()
			} else if strings.Contains(name, "root/") {
				u.wroteRoot.Store(true)
			}
		})
		u.running.Go(func() {
			defer kill()
			u.results[i], u.errs[i] = storecopy.Run(ctx, opt)
			w.log.Info("SIM copy ended", "result", u.results[i], "error", u.errs[i])
		})
	}
}

// connect returns a store as the command sees it, and calls changing before each write and deletion.
func (u *copyUpdate) connect(objects store.Store, changing func(operation, name string)) store.Store {
	return &storetest.Faulty{Store: objects, Decide: func(operation, name string) storetest.Fault {
		if operation == "put" || operation == "delete" {
			changing(operation, name)
		}
		var fault storetest.Fault
		if u.mode != nil {
			fault = u.mode(operation)
		}
		fault.Delay += storeLatency
		return fault
	}}
}

// finishCopy waits for the current update, checks the copy, and returns the update. It returns nil if there is none.
func (w *world) finishCopy() *copyUpdate {
	c := &w.second
	u := c.update
	if u == nil {
		return nil
	}
	c.update = nil
	u.running.Wait()
	if slices.Contains(u.errs, nil) {
		c.debts = u.claimed
	}
	if u.wroteRoot.Load() { // which may lack what has expired since the claims
		for s, owed := range w.storeDebts() {
			if earlier, ok := c.debts[s]; ok {
				c.debts[s] = commonDebts(earlier, owed)
			}
		}
	}
	if c.debts != nil && (u.writes.Load() > 0 || slices.Contains(u.errs, nil)) {
		w.drillCopy(u)
	}
	return u
}

// drillCopy recovers a node from the copy. An update that wrote no root must not make it doubt its latest state.
func (w *world) drillCopy(u *copyUpdate) {
	var doubts []error
	w.drillFrom(w.snapshotOf(w.second.objects), w.second.debts, func(client *pageapi.Client) error {
		admin, _, err := client.Admin(w.ctx)
		if err != nil {
			return err
		}
		status, err := admin.Status(w.ctx, &pb.StatusRequest{})
		if err != nil {
			return err
		}
		for _, d := range status.Nodes[0].GetHealth().GetDuties() {
			if d.Name == "recover" && d.Failure != nil {
				doubts = append(doubts, errors.New(d.Failure.Cause))
			}
		}
		_, err = client.Resolve(w.ctx, pageapi.Target{CatchUp: time.Second})
		if err != nil && strings.Contains(err.Error(), "the latest state is unknown") {
			doubts = append(doubts, err)
			return nil
		}
		return err
	})
	if len(doubts) > 0 && !w.second.doubted && !u.wroteRoot.Load() {
		w.failf("an unfinished update has spoiled the copy: %v", errors.Join(doubts...))
	}
	w.second.doubted = len(doubts) > 0
}

func commonDebts(earlier, later []debt) []debt {
	var common []debt
	for _, d := range earlier {
		if i := slices.IndexFunc(later, func(other debt) bool { return other.Commit == d.Commit }); i >= 0 {
			common = append(common, debt{Commit: d.Commit, moment: d.moment || later[i].moment})
		}
	}
	return common
}

func (w *world) printCopy(a *arguments) []string {
	details := a.flag("details")
	u := w.finishCopy()
	if u == nil {
		return nil
	}
	var lines []string
	for i, err := range u.errs {
		outcome := copyOutcome(err)
		if details {
			outcome += fmt.Sprintf(", layers copied: %t, pruned: %t", u.results[i].CopiedLayers > 0, u.results[i].PrunedObjects > 0)
		}
		lines = append(lines, "copy: "+outcome)
	}
	return lines
}

func copyOutcome(err error) string {
	switch {
	case err == nil:
		return "complete"
	case errors.Is(err, context.Canceled):
		return "killed"
	case errors.Is(err, storecopy.ErrRefused):
		return "refused"
	case errors.Is(err, storecopy.ErrDamaged):
		return "damage"
	case errors.Is(err, storecopy.ErrIncomplete):
		return "incomplete"
	}
	return withoutVariables(err.Error())
}

// checkCopy requires that the store of a healed cluster can be copied. Only a cluster that was recovered, or whose store
// may have been set back, can be sent to an empty location.
func (w *world) checkCopy(*arguments) {
	update := func() error {
		w.startCopy(&arguments{w: w, words: []string{"prune"}})
		return w.finishCopy().errs[0]
	}
	err := update()
	if errors.Is(err, storecopy.ErrRefused) && (w.recovered || w.bucket.snapshot != nil) {
		w.second = secondCopy{}
		err = update()
	}
	w.must(err)
}

// recoverFromCopy loses the nodes and the object store, and recovers the cluster from the copy. Later updates still have
// that as their destination.
func (w *world) recoverFromCopy(*arguments) {
	w.finishCopy()
	for _, m := range w.machines {
		m.loseDisk()
	}
	time.Sleep(time.Second) // for their last requests
	w.must(copyObjects(w.ctx, w.requireBucket().objects, w.second.objects))
	w.second.objects = w.bucket.objects
	for _, s := range w.sources {
		s.ledger.release(func(c *simpg.Commit) bool {
			return !slices.ContainsFunc(w.second.debts[s], func(d debt) bool { return d.Commit == c })
		})
		s.ledger.allowGap()
	}
	w.recoverCluster()
}

// recordCopy tells the cluster of an update that has just begun and ended.
func (w *world) recordCopy(a *arguments) error {
	record := copyrecord.Record{From: w.requireBucket().objects, Location: copyLocation, Began: time.Now(), MaxAge: a.duration(a.next())}
	record.Damaged = a.flag("damaged")
	if a.flag("other-store") {
		record.From = storetest.NewMemory()
	}
	return w.command(pageapi.DefaultSource, record.Send)
}

func (w *world) forgetCopy(a *arguments) error {
	return a.source().backupService(func(ctx context.Context, service pb.BackupServiceClient) error {
		_, err := service.RecordCopy(ctx, &pb.RecordCopyRequest{Location: copyLocation, Forget: true})
		return err
	})
}
