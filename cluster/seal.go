package cluster

import (
	"context"
	"errors"
	"slices"

	"everpage/cluster/command"
	"everpage/cluster/fsm"
	"everpage/cluster/pki"
	"everpage/cluster/raft"
)

// Passwords of the primary are encrypted in the log, in its snapshots and in the file beside it. Here they are sealed on the way in, and opened for those who connect.

// opened is a state whose texts were opened.
type opened struct {
	of      *State
	secrets uint64 // by which version
	state   *State
}

func (c *Cluster) open(s *State) *State {
	if !pki.IsSealed(s.Follow.Conninfo) && !slices.ContainsFunc(s.Left, leftSealed) {
		return s
	}
	version := c.cfg.Secrets.Version()
	if o := c.opened.Load(); o != nil && o.of == s && o.secrets == version {
		return o.state
	}
	next := *s
	next.Left = slices.Clone(s.Left)
	texts := []*string{&next.Follow.Conninfo}
	for i := range next.Left {
		texts = append(texts, &next.Left[i].Conninfo)
	}
	for _, text := range texts {
		if plain, err := c.cfg.Secrets.Unseal(*text); err == nil { // else connecting fails, and says why
			*text = plain
		}
	}
	c.opened.Store(&opened{s, version, &next})
	return &next
}

// decryptedSlots caches the result of SlotRecords, which every source polls.
type decryptedSlots struct {
	of      *State
	secrets uint64 // version
	list    fsm.SlotRecords
}

// SlotRecords returns the recorded replication slots of all sources, with their connection strings decrypted. The
// caller must not modify them.
func (c *Cluster) SlotRecords() fsm.SlotRecords {
	s, version := c.newer(c.machine.State()), c.cfg.Secrets.Version()
	if d := c.slots.Load(); d != nil && d.of == s && d.secrets == version {
		return d.list
	}
	list := slices.Clone(s.Slots)
	for i, r := range list {
		if plain, err := c.cfg.Secrets.Unseal(r.Conninfo); err == nil { // otherwise connecting fails
			list[i].Conninfo = plain
		}
	}
	c.slots.Store(&decryptedSlots{s, version, list})
	return list
}

func leftSealed(l LeftSlot) bool { return pki.IsSealed(l.Conninfo) }

// seal encrypts what a command has of passwords, once all nodes can read it.
func (c *Cluster) seal(cmd command.Command) (command.Command, error) {
	if !c.State().Security.Required {
		return cmd, nil
	}
	var err error
	switch x := cmd.(type) {
	case *command.Attach:
		if x.Deferred { // it has no password, and is only shown to the operator
			return cmd, nil
		}
		s := *x
		s.Conninfo, err = c.cfg.Secrets.Seal(x.Conninfo)
		return &s, err
	case *command.BeginHistory:
		s := *x
		s.Conninfo, err = c.cfg.Secrets.Seal(x.Conninfo)
		return &s, err
	case *command.ForkBranch:
		if x.Server.Conninfo == "" {
			return cmd, nil
		}
		s := *x
		s.Server.Conninfo, err = c.cfg.Secrets.Seal(x.Server.Conninfo)
		return &s, err
	case *command.SealConninfo:
		s := *x
		s.Conninfo, err = c.cfg.Secrets.Seal(x.Conninfo)
		return &s, err
	case *command.RecordSlots:
		s := *x
		s.Conninfo, err = c.cfg.Secrets.Seal(x.Conninfo)
		return &s, err
	case *command.AddSource:
		if x.Attach != nil {
			s, attach := *x, *x.Attach
			attach.Conninfo, err = c.cfg.Secrets.Seal(attach.Conninfo)
			s.Attach = &attach
			return &s, err
		}
	}
	return cmd, nil
}

// sealOld encrypts the primaries' passwords by the newest key: they were attached before the cluster had certificates,
// or before the key was changed. Only the leader does.
func (c *Cluster) sealOld(ctx context.Context) error {
	s := c.newer(c.machine.State())
	if !s.Security.Required || c.cfg.Secrets.Version() == 0 || !c.raft.Leads() {
		return nil
	}
	var errs []error
	for _, view := range s.Views() {
		errs = append(errs, c.Source(view.Source.ID).reseal(ctx, view.Follow.Conninfo, func(sealed string) command.Command {
			return &command.SealConninfo{Conninfo: sealed, Epoch: view.Follow.Epoch}
		}))
	}
	for _, r := range s.Slots {
		errs = append(errs, c.reseal(ctx, r.Conninfo, func(sealed string) command.Command {
			return &command.RecordSlots{ServerSlots: command.ServerSlots{SlotServer: r.SlotServer, Conninfo: sealed}}
		}))
	}
	return errors.Join(errs...)
}

// reseal is sealOld for one connection string.
func (c *Cluster) reseal(ctx context.Context, conninfo string, replace func(sealed string) command.Command) error {
	if conninfo == "" {
		return nil
	}
	version := c.cfg.Secrets.Version()
	if pki.IsSealed(conninfo) && slices.ContainsFunc(c.State().Whole().Nodes, func(n fsm.Node) bool { return n.Secrets != version }) {
		return nil // the others could not read it yet
	}
	plain, err := c.cfg.Secrets.Unseal(conninfo)
	if err != nil { // whoever connects is told
		return nil
	}
	sealed, err := c.cfg.Secrets.Seal(plain)
	if err == nil && sealed == conninfo {
		return nil
	}
	if err == nil {
		_, err = c.applyHere(ctx, replace(sealed))
	}
	if errors.Is(err, raft.ErrNotLeader) {
		return nil
	}
	return err
}
