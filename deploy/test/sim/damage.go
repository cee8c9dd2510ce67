package sim

// This file damages single objects in the object store, and has the cluster repair them.

import (
	"context"
	"io"
	"strings"
	"testing/synctest"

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

// loseObjects and corruptObjects leave the ledger alone: after a repair, all earlier claims must hold again.
func (w *world) loseObjects(a *arguments) {
	for _, name := range w.objectNames(a.next()) {
		w.must(w.bucket.objects.Delete(w.ctx, name))
	}
}

func (w *world) corruptObjects(a *arguments) {
	synctest.Wait() // so that no node deletes one meanwhile
	for _, name := range w.objectNames(a.next()) {
		reader, err := w.bucket.objects.Get(w.ctx, name, 0, -1)
		w.must(err)
		body, err := io.ReadAll(reader)
		w.must(err)
		w.must(reader.Close())
		body[len(body)/2] ^= 0xFF
		w.must(w.bucket.objects.Delete(w.ctx, name))
		w.must(w.bucket.objects.Put(w.ctx, name, store.Bytes(body)))
	}
}

// printVerify runs "everpage verify", and prints whether the backup is intact, repaired or damaged.
func (w *world) printVerify(a *arguments) []string {
	verdict := "intact"
	w.must(a.source().backupService(func(ctx context.Context, service pb.BackupServiceClient) error {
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
			if result.Problem != "" {
				verdict = "damaged"
			}
			if strings.Contains(result.Note, "is now intact") {
				verdict = "repaired"
			}
		}
	}))
	return []string{"verify: " + verdict}
}
