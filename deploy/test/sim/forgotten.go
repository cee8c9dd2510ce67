package sim

// This file has the unattended take-overs that a recovery loses, because the object store was down from the fence until all nodes
// were lost. Their commits cannot be recovered. The copy must have warned of that, and the nodes must report its server.

import (
	"context"
	"fmt"
	"slices"

	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
)

// findForgotten follows a recovery. m may be nil.
func (m *managed) findForgotten() {
	if m == nil {
		return
	}
	w := m.source.w
	followed := slices.DeleteFunc(m.allDirectories(), func(d *directory) bool { return !d.successor.followed.Load() })
	var known []string
	w.await("the recovered take-overs", healLimit, func() (err error) {
		known, err = m.knownAmong(followed)
		return err
	})
	for _, d := range slices.Backward(followed) {
		if slices.Contains(known, d.id) {
			return
		}
		if d.stored.Load() && !m.source.ledger.needsBackup() {
			w.failf("the recovery has lost take-over %s, which was said to be in the object store", d.id)
		}
		w.log.Info("SIM take-over is forgotten", "id", d.id, "timeline", d.timeline)
		d.forgotten.Store(true)
		for c := d.successor.Last(); c != d.restore.Last; c = c.Parent {
			m.lost[c] = !m.source.ledger.hasCopy(c)
		}
	}
}

// knownAmong returns the IDs of those directories that the nodes follow, have fenced, have replaced, or await.
func (m *managed) knownAmong(directories []*directory) (known []string, _ error) {
	req := &pb.WatchPrimaryRequest{}
	for _, d := range directories {
		req.Directories = append(req.Directories, &pb.PrimaryDirectory{Id: d.id})
	}
	status, err := m.source.w.status(m.source.name)
	if err != nil {
		return nil, err
	}
	if status.GetFollow().GetTakeOver().GetId() != "" { // the view then omits the directory that main still belongs to
		for _, d := range directories {
			if uint32(d.timeline) == status.GetFollow().GetTimeline() {
				known = append(known, d.id)
			}
		}
	}
	err = m.source.w.command(m.source.name, func(ctx context.Context, client *pageapi.Client) error {
		view, err := client.WatchPrimary(ctx, req)
		known = append(known, view.GetReplaced()...)
		known = append(known, view.GetFollowed(), status.GetFollow().GetTakeOver().GetId())
		return err
	})
	return known, err
}

// restartForgotten follows the advice of doctor. It returns nil once no forgotten server is left.
func (m *managed) restartForgotten(view *pb.PrimaryView) error {
	for _, h := range m.hosts {
		server := h.lastServer()
		if server == nil || server.hasExited() || !server.directory.forgotten.Load() {
			continue
		}
		if slices.ContainsFunc(view.Spares, func(c *pb.PrimaryCopy) bool { return c.Name == h.name && c.Forgotten }) {
			h.terminate()
		}
		return fmt.Errorf("%s runs a forgotten server", h.name)
	}
	return nil
}

// attachHolder follows the advice of doctor after a recovery during a take-over. A copy does that by itself only if the
// nodes' role has a password, which it lacks here.
func (m *managed) attachHolder(name string) error {
	for _, h := range m.hosts {
		server := h.lastServer()
		if h.name != name || server == nil {
			continue
		}
		return m.source.w.admin(m.source.name, func(ctx context.Context, admin pb.AdminServiceClient) error {
			_, err := admin.Attach(ctx, &pb.AttachRequest{Conninfo: server.directory.successor.Conninfo()})
			return err
		})
	}
	return nil
}
