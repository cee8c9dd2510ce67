// Package copyrecord tells the cluster of an update of a second object store, so that it can report a stale or damaged one.
package copyrecord

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"path"
	"time"

	"everpage/backup/store"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

// ErrOtherStore means that the original is not the store that the cluster writes to.
var ErrOtherStore = errors.New("the original is not the cluster's current object store")

// markAttempts allows for a leader that replaces the store's mark just after it was listed.
const markAttempts = 3

// Location returns the URL under which a copy is recorded, or "" for an invalid one. Of its options, only the endpoint's
// address remains.
func Location(storeURL string) string {
	parsed, err := url.Parse(storeURL)
	if err != nil || parsed.Scheme == "" {
		return ""
	}
	bare := url.URL{Scheme: parsed.Scheme, Host: parsed.Host, Path: path.Clean("/" + parsed.Path)}
	location := bare.String()
	endpoint, err := url.Parse(parsed.Query().Get("endpoint"))
	if err != nil || endpoint.Host == "" {
		return location
	}
	return location + "?endpoint=" + endpoint.Scheme + "://" + endpoint.Host
}

// Record describes an update that has completed, or has found damage.
type Record struct {
	From     store.Store
	Location string
	Began    time.Time
	MaxAge   time.Duration // 0: the copy is never stale
	Bytes    int64
	Damaged  bool
	Problems []store.Problem
}

// Send records the update, provided that the original has the cluster's mark. A copy of a store that the cluster has left
// would otherwise look fresh for ever.
func (r Record) Send(ctx context.Context, c *pageapi.Client) error {
	service, address, err := c.Backup(ctx)
	if err != nil {
		return err
	}
	for range markAttempts {
		request := &pb.RecordCopyRequest{Location: r.Location, MaxAgeSeconds: r.MaxAge.Seconds(), Bytes: uint64(r.Bytes), Damaged: r.Damaged}
		for _, p := range r.Problems {
			request.Problems = append(request.Problems, &pb.StoreProblem{What: pg.Text(p.What), Remedy: pg.Text(p.Remedy), Warning: p.Warning})
		}
		err := r.From.List(ctx, "mark/", func(i store.Info) error {
			request.Marks = append(request.Marks, i.Name)
			return nil
		})
		if err != nil {
			return err
		}
		request.Seconds = time.Since(r.Began).Seconds()
		response, err := service.RecordCopy(ctx, request)
		if err != nil {
			return pageapi.CallError(address, err)
		}
		if !response.OtherStore {
			return nil
		}
	}
	return fmt.Errorf("%w: %s", ErrOtherStore, r.From)
}
