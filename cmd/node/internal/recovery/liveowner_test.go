package recovery

import (
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"everpage/backup"
	"everpage/backup/store"
	"everpage/deploy/test/storetest"
)

func TestOwnerOfAFullStoreIsNotDead(t *testing.T) {
	for full, want := range map[time.Duration]string{
		14500 * time.Millisecond: "a running cluster", // space returns between the last heartbeat and the end of the watch
		30 * time.Second:         "a running cluster",
		time.Hour:                "takes no writes",
	} {
		synctest.Test(t, func(t *testing.T) {
			began := time.Now()
			s := &storetest.Faulty{Store: storetest.NewMemory(), Decide: func(operation, _ string) storetest.Fault {
				if age := time.Since(began); operation == "put" && age > 0 && age < full {
					return storetest.Fault{Err: store.ErrUnavailable}
				}
				return storetest.Fault{}
			}}
			go func() {
				heartbeat := backup.Heartbeat{Owner: &backup.Owner{Store: s, ID: "a"}}
				for range 20 {
					_ = heartbeat.Beat(t.Context()) // it fails while the store is full
					time.Sleep(backup.HeartbeatInterval)
				}
			}()
			defer time.Sleep(time.Hour) // until that has ended
			synctest.Wait()

			r := &Recovery{Objects: store.Count(s), Log: slog.New(slog.DiscardHandler)}
			err := r.refuseLiveOwner(t.Context(), patient(s, recoverPatience, r.Log))
			if err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("full for %s: %v", full, err)
			}
		})
	}
}
