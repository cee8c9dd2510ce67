package node

import (
	"context"
	"errors"
	"fmt"
	"time"

	"everpage/cluster/command"
	"everpage/cluster/fsm"
	"everpage/cmd/internal/hint"
	"everpage/cmd/node/internal/duty"
	"everpage/cmd/node/internal/follow"
	"everpage/pageapi"
	"everpage/wal/pg"
	"everpage/wal/retry"
	"everpage/wal/stream"
)

// Declared is what a node's settings say about the default source. It is applied only to a source that has never had a
// primary, and not with Recover or Join. From then on the cluster's state counts, and the node reports differences.
// Only a password that the primary refuses is replaced; see watchPassword.
type Declared struct {
	Primary      string     // connection string; empty means none
	PasswordFile string     // file with the password for Primary
	Retention    *Retention // nil means none
}

// Retention is how much history is kept. At most one field is set, and the zero value means forever.
type Retention struct {
	Duration time.Duration
	WALBytes uint64
}

func (r Retention) command() *command.SetRetention {
	return &command.SetRetention{Retention: r.Duration, Bytes: r.WALBytes}
}

func retentionOf(s *fsm.State) Retention {
	return Retention{Duration: s.Retention, WALBytes: s.RetentionBytes}
}

// mayReplace reports whether a declared retention may take the place of that of a new source. The operator may have
// set a policy since the node's last start, so it is only ever extended.
func (r Retention) mayReplace(s *fsm.State) bool {
	current := retentionOf(s)
	if current == (Retention{}) {
		return r == current || !s.RetentionSet
	}
	return r == (Retention{}) || (r.Duration >= current.Duration && r.WALBytes >= current.WALBytes)
}

func (d Declared) check() error {
	if d.Primary == "" {
		if d.PasswordFile != "" {
			return errors.New("--attach-password-file requires --attach-primary")
		}
		return nil
	}
	if err := stream.CheckConninfo(d.Primary); err != nil {
		return fmt.Errorf("--attach-primary: %w", err)
	}
	if d.PasswordFile != "" && passwordOf(d.Primary) != "" {
		return errors.New("--attach-primary has a password, and --attach-password-file names another: remove one of them")
	}
	return nil
}

func passwordOf(conninfo string) string { return stream.ConninfoSecrets(conninfo)["password"] }

// conninfo returns the connection string with the password that the file has now.
func (d Declared) conninfo() (string, error) {
	if d.PasswordFile == "" {
		return stream.ASCIIConninfo(d.Primary), nil
	}
	conninfo, err := stream.WithPasswordFile(d.Primary, d.PasswordFile)
	if err != nil {
		return "", fmt.Errorf("attach-password-file: %w", err)
	}
	return conninfo, nil
}

// attachCommand returns the command that attaches the declared primary. It contains no password.
func (d Declared) attachCommand() string {
	text := "everpage attach " + hint.Quote(stream.WithoutPassword(d.Primary)) + " --source default"
	switch {
	case d.PasswordFile != "":
		return text + " --password-file " + hint.Quote(d.PasswordFile)
	case passwordOf(d.Primary) != "":
		return text + " --password-file FILE"
	}
	return text
}

// attachAgainCommand returns the command that attaches the followed server with a password. After a failover that is not
// the declared primary, but the declared password file still fits if the role is the same.
func (s *source) attachAgainCommand(conninfo string, kind pg.ServerKind) string {
	declared := s.node.cfg.Declared
	name := s.cluster.State().SourceName()
	sameRole := stream.ConninfoValue(conninfo, "user") == stream.ConninfoValue(declared.Primary, "user")
	file := "FILE"
	if name == pageapi.DefaultSource && sameRole && declared.PasswordFile != "" {
		file = declared.PasswordFile
	}
	text := "everpage attach " + hint.Quote(stream.WithoutPassword(conninfo)) + " --source " + name + " --password-file " + hint.Quote(file)
	if kind == pg.KindStandby {
		text += " --from-standby"
	}
	return text
}

// appliesDeclared reports whether the node may act on Declared. Every attach, import and detach increases Follow.Epoch,
// so a source that was detached stays so, even if it never got a history. A cluster with Former ones was recovered.
func (c *Config) appliesDeclared(s *fsm.State) bool {
	if c.Recover || len(c.Join) > 0 {
		return false
	}
	return s.Follow.Epoch == 0 && !s.InUse() && s.Source.Removed == 0 && len(s.Former) == 0
}

// runDeclared applies Config.Declared, and then reports differences from it. The retention comes first, because
// attaching ends the time in which anything is applied: after a crash between the two, the next start does both.
func (s *source) runDeclared(ctx context.Context) error {
	declared := s.node.cfg.Declared
	if declared.Retention != nil {
		s.applyDeclared(ctx, "attach-retention", s.setDeclaredRetention)
	}
	if declared.Primary != "" {
		s.applyDeclared(ctx, "attach-primary", s.attachDeclared)
	}
	return s.reportDifferences(ctx)
}

var declaredBackoff = retry.Backoff{Min: 250 * time.Millisecond, Max: 10 * time.Second}

// applyDeclared repeats a step until it succeeds, no longer applies, or ctx ends.
func (s *source) applyDeclared(ctx context.Context, setting string, step func(context.Context) error) {
	defer s.duties.Forget(duty.Attach, setting)
	for failures := 1; s.node.cfg.appliesDeclared(s.cluster.State()); failures++ {
		attempt, cancel := context.WithTimeout(ctx, 5*time.Minute)
		err := step(attempt)
		cancel()
		if err == nil {
			return
		}
		s.duties.Report(duty.Attach, setting, err)
		if retry.Sleep(ctx, declaredBackoff.After(failures)) != nil {
			return
		}
	}
}

// stillApplies asks the cluster, since a node that has just started may not have applied its whole Raft log.
func (s *source) stillApplies(ctx context.Context) (bool, error) {
	if err := s.cluster.ReadBarrier(ctx); err != nil {
		return false, err
	}
	return s.node.cfg.appliesDeclared(s.cluster.State()), nil
}

func (s *source) setDeclaredRetention(ctx context.Context) error {
	applies, err := s.stillApplies(ctx)
	if err != nil || !applies {
		return err
	}
	declared := s.node.cfg.Declared.Retention
	if !declared.mayReplace(s.cluster.State()) {
		return nil // reportDifferences tells doctor
	}
	_, err = s.cluster.Propose(ctx, declared.command())
	return err
}

func (s *source) attachDeclared(ctx context.Context) error {
	declared := s.node.cfg.Declared
	conninfo, err := declared.conninfo()
	if err != nil {
		return err
	}
	if err := s.checkPrimary(ctx, conninfo); err != nil {
		return duty.WithRemedy(err, "correct that; the node retries. To see what the primary needs, run: "+declared.attachCommand()+" --dry-run")
	}
	// A node whose disk was replaced looks new, but its history is in the object store. Attaching would advance the
	// replication slots, which retain the WAL that a recovery needs to continue that history.
	if objects := s.services.Parts().Objects; objects != nil {
		if err := objects.CheckOwner(ctx); err != nil {
			return err
		}
	}
	if err := s.checkNoSlots(ctx, conninfo); err != nil {
		return err
	}
	applies, err := s.stillApplies(ctx)
	if err != nil || !applies {
		return err
	}
	if _, err := s.follower.Attacher.Attach(ctx, conninfo, pg.KindPrimary, false); err != nil {
		return err
	}
	s.log.Info("attached the primary of attach-primary", "primary", stream.WithoutPassword(conninfo))
	return nil
}

// checkNoSlots fails if the primary has slots with this source's names. The source has never had a primary, so they
// belong to another history: the node's volume is not mounted, its cluster lives on in other nodes, or its settings were
// copied. Using them would discard WAL that the other history needs, so only the operator may decide on that.
func (s *source) checkNoSlots(ctx context.Context, conninfo string) error {
	attach := s.node.cfg.Declared.attachCommand()
	slots, err := s.follower.Attacher.ExistingSlots(ctx, conninfo)
	if err != nil {
		err = fmt.Errorf("could not check the primary for the replication slots of another installation: %w", err)
		return duty.WithRemedy(err, "correct that; the node retries. To attach without this check, run: "+attach)
	}
	if len(slots) == 0 {
		return nil
	}
	err = fmt.Errorf("the node has no history, but the primary already has the replication slot %s, which retains WAL for one", slots[0].Name)
	return duty.WithRemedy(err, "if that history still exists, start the node with its data directory, or with an empty one and "+
		"--join or --recover; a separate installation needs an empty one and another --cluster. If it is lost, run: "+attach)
}

// checkPrimary returns the first reason why a server cannot be followed.
func (s *source) checkPrimary(ctx context.Context, conninfo string) error {
	checks, err := s.follower.Attacher.Preflight(ctx, conninfo, pg.KindPrimary)
	if err != nil {
		return err
	}
	for _, c := range checks {
		if c.Level == follow.LevelError {
			return fmt.Errorf("%s: %s", c.Name, c.Message)
		}
	}
	return nil
}
