package node

import (
	"context"
	"errors"
	"fmt"
	"time"

	"everpage/cluster/command"
	"everpage/cluster/fsm"
	"everpage/cmd/node/internal/duty"
	"everpage/pageapi"
	"everpage/wal/pg"
	"everpage/wal/retry"
	"everpage/wal/stream"
)

// This file gives the cluster the password of a node's settings when the primary refuses the one that it has.
//
// The nodes share one password, but each has a file of its own, which may be out of date. So a password is replaced only
// by a node that has just seen the primary refuse it and accept the other. An old file never passes that test.

const (
	passwordEvery   = 5 * time.Second
	passwordTimeout = time.Minute
	passwordSubject = "attach-password-file"
)

// watchPassword reads the declared password again and again, until ctx ends. It connects to the primary only while that
// differs from the cluster's.
func (s *source) watchPassword(ctx context.Context) error {
	for {
		attempt, cancel := context.WithTimeout(ctx, passwordTimeout)
		err := s.renewPassword(attempt)
		cancel()
		if err == nil {
			s.duties.Forget(duty.Settings, passwordSubject)
		} else {
			s.duties.Report(duty.Settings, passwordSubject, err)
		}
		if err := retry.Sleep(ctx, s.duties.Scale(passwordEvery)); err != nil {
			return err
		}
	}
}

// renewPassword fails only if it has a better password and cannot store it. reportDifferences tells of the rest.
func (s *source) renewPassword(ctx context.Context) error {
	state := s.cluster.State()
	renewed, ok := s.node.cfg.Declared.withOwnPassword(state.Follow.Conninfo)
	if !ok || !s.logsInBetter(ctx, state, renewed) {
		return nil
	}
	// An attach could also start a new history, or accept a restored server. This command changes nothing else.
	if _, err := s.cluster.Propose(ctx, &command.SealConninfo{Conninfo: renewed, Epoch: state.Follow.Epoch}); err != nil {
		return fmt.Errorf("the primary accepts only this node's password, which could not be passed to the cluster: %w", err)
	}
	s.log.Info("the primary has refused the cluster's password, so the one in this node's settings has replaced it")
	return nil
}

// withOwnPassword returns the attached connection string with the declared password, if that is a candidate to replace
// its own.
//
// The password goes to no server but the declared one, because whoever attaches from another machine must not get hold of
// it. A cluster that was recovered has no password, and gets none: the operator decides whether it follows the primary.
func (d Declared) withOwnPassword(attached string) (renewed string, ok bool) {
	own := d.passwordFor(attached)
	if own == "" || own == passwordOf(attached) {
		return "", false
	}
	renewed, err := stream.WithPassword(attached, own)
	return renewed, err == nil
}

// passwordFor returns the declared password, or "" if the settings may not replace that of the attached connection string.
func (d Declared) passwordFor(attached string) string {
	declared, err := d.conninfo()
	if err != nil || stream.WithoutPassword(declared) != stream.WithoutPassword(attached) || passwordOf(attached) == "" {
		return ""
	}
	return passwordOf(declared)
}

// passwordRemedy says how to give the cluster the password of a followed server that refuses the present one.
func (s *source) passwordRemedy(conninfo string, kind pg.ServerKind) string {
	attach := "with the role's password in the file, run: " + s.attachAgainCommand(conninfo, kind)
	declared := s.node.cfg.Declared
	if s.cluster.State().SourceName() != pageapi.DefaultSource || declared.PasswordFile == "" || declared.passwordFor(conninfo) == "" {
		return attach
	}
	return fmt.Sprintf("it is enough to write the new password to %s (attach-password-file) on node %s, which reads it again within seconds; or, %s",
		declared.PasswordFile, s.node.cfg.Node, attach)
}

// logsInBetter reports whether the followed server refuses the cluster's password and accepts a new one. pg_hba.conf may
// ask for a password on only one kind of connection.
func (s *source) logsInBetter(ctx context.Context, state *fsm.State, renewed string) bool {
	current := state.Follow.Conninfo
	if errors.Is(s.logIn(ctx, state, current, stream.Replication), stream.ErrPassword) {
		return s.logIn(ctx, state, renewed, stream.Replication) == nil
	}
	if errors.Is(s.logIn(ctx, state, current, stream.SQL), stream.ErrPassword) {
		return s.logIn(ctx, state, renewed, stream.SQL) == nil && s.logIn(ctx, state, renewed, stream.Replication) == nil
	}
	return false
}

// logIn opens a connection and closes it again. Over a replication connection, it also checks that the server is the
// followed one: a lagging standby or a former primary may still have an old password.
func (s *source) logIn(ctx context.Context, state *fsm.State, conninfo string, mode stream.Mode) error {
	followed := stream.ServerIdentity{SystemID: state.Follow.SystemIdentifier, Timeline: state.FollowedTimeline(), Kind: state.Follow.Kind}
	conn, err := s.follower.Connector().ConnectOne(ctx, conninfo, mode, "everpage password", followed)
	if err != nil {
		return err
	}
	defer conn.Close()
	if mode == stream.SQL {
		return nil
	}
	server, err := stream.IdentifySystem(ctx, conn)
	switch {
	case err != nil:
		return err
	case server.SystemID != followed.SystemID:
		return stream.ErrSystem
	case server.Timeline < followed.Timeline:
		return stream.ErrTimeline
	}
	return server.CheckKind(followed.Kind)
}
