package rpc

import (
	"time"

	"google.golang.org/protobuf/proto"

	"everpage/cmd/node/internal/duty"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/disk"
	"everpage/wal/pg"
)

// health is what everpage doctor looks at. writeErr is why the page store can't write.
func (n *Services) health(writeErr error) *pb.NodeHealth {
	h := &pb.NodeHealth{ClockUs: time.Now().UnixMicro(), CorruptShards: uint32(n.store.CorruptCount())}
	if size, err := disk.Size(n.opt.Data); err == nil {
		h.DiskBytes = size
	}
	for _, d := range n.Duties() {
		h.Duties = append(h.Duties, dutyToWire(d))
	}
	h.VerifiedUs = dutyToWire(duty.Verification(n.opt.Data)).LastSuccessUs
	if h.StoreKey = n.opt.StoreKeys; h.StoreKey != "" {
		h.StoreKeyCopied = n.keyCopied()
	}
	if writeErr != nil {
		h.WriteError = writeErr.Error()
	}
	if age, ok := n.follow.Config.Age(n.cluster.State().Main); ok {
		h.ConfigurationSeconds = new(age.Seconds())
	}
	for _, unused := range n.opt.Unused {
		h.UnusedSettings = append(h.UnusedSettings, proto.CloneOf(unused)) // the texts of a response may be rewritten
	}
	h.Store = n.StoreHealth()
	h.RefusedMounts = n.refusals.lasting()
	seen := n.follow.Slots.Last()
	if seen.Err != nil {
		h.SlotsError = pg.Text(seen.Err.Error())
	}
	for _, s := range seen.Slots {
		slot := &pb.SlotHealth{Name: s.Name, Lost: s.Lost(), RetainedBytes: uint64(max(s.Retained, 0))}
		if s.SafeWALSize >= 0 {
			slot.SafeBytes = new(uint64(s.SafeWALSize))
		}
		h.Slots = append(h.Slots, slot)
	}
	for _, name := range seen.Missing {
		h.Slots = append(h.Slots, &pb.SlotHealth{Name: name, Missing: true})
	}
	return h
}
