package sim

// This file damages single objects in the object store, and has the cluster repair them.

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"testing/synctest"
	"time"

	"everpage/backup/store"
	pb "everpage/pageapi/pagepb/everpage/v1"
)

func (w *world) objectNames(prefix string) (names []string) {
	w.must(w.requireBucket().objects.List(w.ctx, prefix, func(object store.Info) error {
		names = append(names, object.Name)
		return nil
	}))
	return names
}

// loseNewestWAL deletes the objects of the newest archived segment.
func (w *world) loseNewestWAL(*arguments) {
	segments := w.archivedSegments()
	if len(segments) == 0 {
		w.failf("no WAL is archived")
	}
	for _, name := range w.objectNames("wal/") {
		if strings.Contains(name, segments[len(segments)-1]) {
			w.must(w.bucket.objects.Delete(w.ctx, name))
		}
	}
}

// loseObjects and corruptObjects leave the ledger alone: after a repair, all earlier claims must hold again.
func (w *world) loseObjects(a *arguments) {
	for _, name := range w.objectNames(a.next()) {
		w.must(w.bucket.objects.Delete(w.ctx, name))
	}
}

func (w *world) corruptObjects(a *arguments) {
	synctest.Wait() // so that no node deletes one meanwhile
	for _, name := range w.objectNames(a.next()) {
		w.corruptObject(name)
	}
}

func (w *world) corruptObject(name string) {
	body, err := store.ReadAll(w.ctx, w.bucket.objects, name, 0, -1)
	w.must(err)
	body[len(body)/2] ^= 0xFF
	w.must(w.bucket.objects.Delete(w.ctx, name))
	w.must(w.bucket.objects.Put(w.ctx, name, store.Bytes(body)))
}

// damageObject corrupts or deletes one object: a random one, or the largest.
func (w *world) damageObject(a *arguments) {
	lose, largest := a.flag("lose"), a.flag("largest")
	synctest.Wait() // so that no node deletes it meanwhile
	var objects []store.Info
	w.must(w.requireBucket().objects.List(w.ctx, a.next(), func(object store.Info) error {
		objects = append(objects, object)
		return nil
	}))
	if len(objects) == 0 {
		return
	}
	victim := pick(objects)
	if largest {
		victim = slices.MaxFunc(objects, func(x, y store.Info) int { return cmp.Compare(x.Size, y.Size) })
	}
	w.log.Info("SIM damage", "object", victim.Name)
	if lose {
		w.must(w.bucket.objects.Delete(w.ctx, victim.Name))
	} else {
		w.corruptObject(victim.Name)
	}
}

// checkTraffic requires that idle nodes, once they have met all damage, download less in five minutes than the object
// store holds.
func (w *world) checkTraffic(a *arguments) {
	const settle, watch = 2 * time.Minute, 5 * time.Minute
	s := a.source()
	downloaded := func() (sum int64) {
		for _, m := range w.machinesIn(running) {
			sum += int64(s.listBackups(m).Usage.GetDownloadedBytes())
		}
		return sum
	}
	time.Sleep(settle)
	before := downloaded()
	time.Sleep(watch)
	traffic := downloaded() - before
	stored := storedBytes(w.requireBucket().objects)
	w.log.Info("SIM traffic", "downloaded", traffic, "stored", stored)
	if traffic > stored {
		w.failf("the nodes have downloaded %d bytes in %s, from a store of %d bytes", traffic, watch, stored)
	}
}

func (w *world) printVerify(a *arguments) []string {
	return []string{"verify: " + a.source().verdict()}
}

// verdict runs "everpage verify", and says whether the backup is intact, repaired, incomplete or damaged.
func (s *source) verdict() string {
	w := s.w
	verdict := "intact"
	w.must(s.backupServiceWithin(verifyTimeout, s.w.machines, func(ctx context.Context, service pb.BackupServiceClient) error {
		results, err := service.VerifyBackup(ctx, &pb.VerifyBackupRequest{})
		if err != nil {
			return err
		}
		for {
			result, err := results.Recv()
			if err != nil || result.Done {
				return err
			}
			w.log.Info("SIM verify", "problem", result.Problem, "note", result.Note)
			if strings.HasPrefix(result.Problem, "incomplete:") {
				verdict = "incomplete"
			} else if result.Problem != "" {
				verdict = "damaged"
			}
			if strings.Contains(result.Note, "is now intact") {
				verdict = "repaired"
			}
		}
	}))
	return verdict
}
