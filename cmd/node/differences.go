package node

import (
	"context"
	"errors"
	"fmt"
	"time"

	"everpage/cluster/fsm"
	"everpage/cmd/internal/hint"
	"everpage/cmd/node/internal/duty"
	"everpage/wal/pg"
	"everpage/wal/stream"
)

// reportDifferences tells doctor where the cluster's state differs from Config.Declared, until ctx ends.
func (s *source) reportDifferences(ctx context.Context) error {
	reported := map[string]string{} // a difference can last, and is logged only once
	report := func(setting string, difference error) {
		switch {
		case difference == nil:
			s.duties.Forget(duty.Settings, setting)
			delete(reported, setting)
		case difference.Error() != reported[setting]:
			s.duties.Report(duty.Settings, setting, difference)
			reported[setting] = difference.Error()
		}
	}
	declared := s.node.cfg.Declared
	for ctx.Err() == nil {
		state, changed := s.cluster.Watch()
		report("attach-primary", declared.primaryDifference(state))
		report("attach-retention", declared.retentionDifference(state))
		select {
		case <-ctx.Done():
		case <-changed:
		case <-time.After(time.Minute): // the password file may have changed
		}
	}
	return ctx.Err()
}

func (d Declared) primaryDifference(s *fsm.State) error {
	if d.Primary == "" {
		return nil
	}
	conninfo, err := d.conninfo()
	if err != nil {
		return err
	}
	declared := stream.WithoutPassword(conninfo)
	attached := stream.WithoutPassword(s.Follow.Conninfo)
	switch {
	case s.Follow.Sender != "":
		return duty.WithRemedy(fmt.Errorf(`the setting is %q, but "everpage primary" runs the primary`, declared),
			"remove attach-primary from the node's settings, and restart the node")
	case s.Follow.Conninfo == "":
		return withChoice(fmt.Errorf("the setting is %q, but no primary is attached", declared), d.attachCommand())
	case declared != attached:
		difference := fmt.Errorf("the setting is %q, but the cluster follows %q", declared, attached)
		if s.Follow.Kind != pg.KindPrimary { // which the setting cannot name
			return withChoice(difference, d.attachCommand())
		}
		return duty.WithRemedy(difference, fmt.Sprintf("if the setting is outdated, as after a failover, change attach-primary to %q "+
			"in the node's settings and restart the node; only if the setting names the current primary, run: %s", attached, d.attachCommand()))
	case passwordOf(conninfo) != "" && passwordOf(conninfo) != passwordOf(s.Follow.Conninfo):
		return withChoice(errors.New("the password in the settings is not the one that the cluster uses"), d.attachCommand())
	}
	return nil
}

func (d Declared) retentionDifference(s *fsm.State) error {
	current := retentionOf(s)
	if d.Retention == nil || *d.Retention == current {
		return nil
	}
	declared := d.Retention.command().String()
	difference := fmt.Errorf("the setting is %s, but the retention is %s", declared, current.command())
	return withChoice(difference, "everpage retention set "+hint.Quote(declared)+" --source default")
}

// withChoice adds both remedies to a difference. Only the operator knows which side is right, as after a failover.
func withChoice(difference error, command string) error {
	return duty.WithRemedy(difference, "if the setting is outdated, change or remove it and restart the node; to apply it, run: "+command)
}
