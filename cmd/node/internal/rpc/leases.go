package rpc

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"everpage/cluster"
	"everpage/cluster/command"
	"everpage/cluster/fsm"
	"everpage/cluster/pki"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

// leases are agreed on by the cluster; the leader ends those that were not renewed in time.
type leases struct{ n *Services }

// maxHolder bounds what the cluster remembers of whom a lease is for, in bytes.
const maxHolder = 200

// Lease implements pageapi.Leases.
func (l leases) Lease(ctx context.Context, lease pageapi.Lease, d time.Duration) (pageapi.Lease, error) {
	c, who := l.n.cluster, pageapi.Caller(ctx)
	if lease.ID != 0 {
		if c.State().Lease(lease.ID) == nil { // this node may not have heard of it yet
			if err := c.ReadBarrier(ctx); err != nil {
				return lease, leaseError(err)
			}
		}
		held := c.State().Lease(lease.ID)
		// A cluster that was recovered from the object store gives the same numbers again.
		if held == nil || (lease.Pos.LSN != 0 && lease.Pos.LSN != held.LSN) {
			if d <= 0 {
				return lease, nil
			}
			return lease, pageapi.Errorf(pageapi.OutOfWindow, "lease %d has expired or was released", lease.ID)
		}
		if err := checkUnmounted(held, d); err != nil {
			return lease, err
		}
		var err error
		if d, lease.Moment, err = allowed(who, held, d, lease.Moment); err != nil {
			return lease, err
		}
	}
	if d <= 0 {
		_, err := c.Propose(ctx, &command.EndLeases{Leases: []uint64{lease.ID}})
		return lease, leaseError(err)
	}
	d = max(d, time.Second)
	lease.Pos.Branch = l.n.pages.branch(lease.Pos.Branch)
	if lease.ID == 0 {
		p, ok := l.n.store.Progress(lease.Pos.Branch)
		atPoint := lease.Moment && c.State().IsPoint(lease.Pos.Branch, lease.Pos.LSN)
		switch {
		case !ok:
			return lease, noData(lease.Pos.Branch)
		case lease.Pos.LSN == 0:
			lease.Pos.LSN = p.Readable
		case p.Consistent == 0 || (lease.Pos.LSN < l.n.store.Oldest(lease.Pos.Branch) && !atPoint):
			return lease, tooOld(lease.Pos, l.n.store.Oldest(lease.Pos.Branch))
		}
	}
	began := time.Now() // the leader counts from when it hears of it, which is later
	want := &command.Lease{
		Branch: lease.Pos.Branch, LSN: lease.Pos.LSN, Seconds: uint32((d + time.Second - 1) / time.Second), Renew: lease.ID,
		Holder: pg.Text(lease.Holder[:min(len(lease.Holder), maxHolder)]),
		Moment: lease.Moment, Owner: ownerOf(who), ExpiresUS: began.Add(d).UnixMicro(),
	}
	want.Kept = lease.Kept && c.State().Format >= fsm.SenderFormat
	id, err := cluster.ProposeFor[uint64](ctx, c, want)
	if err != nil {
		return lease, leaseError(err)
	}
	if lease.ID == 0 {
		l.n.home().awaitRoot(ctx)
	}
	lease.ID, lease.Expires, lease.Moment = id, began.Add(d), want.Moment
	return lease, nil
}

// ownerOf is the name under which somebody owns leases. A cluster without certificates knows no names.
func ownerOf(who pki.Identity) string {
	if who.Role == pki.Anybody {
		return ""
	}
	return who.Name
}

// allowed is what somebody gets who wants a lease to last for d. Only its owner and admins make it keep less. Others may renew it: a clone must not lose its pages
// because its new certificate has another name.
func allowed(who pki.Identity, l *fsm.Lease, d time.Duration, moment bool) (time.Duration, bool, error) {
	switch {
	case l.Owner == "", l.Owner == who.Name, who.Role == pki.Admin, who.Role == pki.Owner, who.Role == pki.Anybody:
		return d, l.Moment || moment, nil
	case d <= 0:
		return 0, false, pageapi.Errorf(pageapi.Denied, "lease %d belongs to %s: only its owner or an admin can release it", l.Number, l.Owner)
	}
	return max(d, time.Duration(l.Seconds)*time.Second), l.Moment, nil
}

// leased tells whether a lease or a kept point keeps a position readable. After a restart the page store may know that before the cluster's state does.
func (p *pages) leased(at pageapi.Position) bool {
	if p.store.Pinned(at.Branch, at.LSN) {
		return true
	}
	s := p.state()
	return slices.Contains(s.Pins(s.Keeper(at.Branch, at.LSN)), at.LSN)
}

// leaseWarning is how long before the end of a lease the status tells of it. A short lease gets half of its time.
const leaseWarning = 24 * time.Hour

// addLeases lists the leases in a status, and warns of those that end soon.
func addLeases(resp *pb.StatusResponse, s *fsm.State, now time.Time) {
	for _, l := range s.Leases {
		x := &pb.LeaseStatus{Lease: l.Number, Branch: l.Branch, Lsn: uint64(l.LSN), Holder: l.Holder, Owner: l.Owner, Moment: l.Moment}
		if fsm.HistoryOfMount(s, l) == fsm.HistoryHeld {
			x.Moment = false
		}
		resp.Leases = append(resp.Leases, x)
		if l.ExpiresUS == 0 {
			continue
		}
		ends := time.UnixMicro(l.ExpiresUS)
		x.ExpiresUs = int64(pg.TimestampOf(ends))
		if left := ends.Sub(now); left < min(leaseWarning, time.Duration(l.Seconds)*time.Second/2) {
			resp.Follow.Warnings = append(slices.Clip(resp.Follow.Warnings),
				fmt.Sprintf("lease %d (%s) has not been renewed: its pages at %s may be garbage-collected in %s", l.Number, l.Holder, l.LSN, max(left, 0).Round(time.Second)))
		}
	}
}

func leaseError(err error) error {
	switch _, refused := errors.AsType[*cluster.RejectedError](err); {
	case err == nil:
		return nil
	case refused:
		return pageapi.Errorf(pageapi.OutOfWindow, "%w", err)
	}
	return pageapi.Errorf(pageapi.Unavailable, "%w", err)
}
