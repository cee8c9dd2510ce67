package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"

	"everpage/cluster/command"
	"everpage/cmd/internal/endpoint/branchserver"
	"everpage/cmd/internal/endpoint/sqlproxy"
	"everpage/cmd/internal/hba"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

// doorAddress is where other endpoints reach one that listens at an address.
func doorAddress(advertised string, listening net.Addr) (string, error) {
	if advertised != "" {
		if _, _, err := net.SplitHostPort(advertised); err != nil {
			return "", usageError{fmt.Errorf("--sql-advertise: %w", err)}
		}
		return advertised, nil
	}
	at := listening.(*net.TCPAddr)
	if !at.IP.IsUnspecified() {
		return at.String(), nil
	}
	host, err := os.Hostname()
	return net.JoinHostPort(host, fmt.Sprint(at.Port)), err
}

// branch is sqlproxy.Config.Branch.
func (s *sqlSources) branch(ctx context.Context, host *branchserver.Host, name string) (*sqlproxy.Branch, error) {
	if command.CheckBranchName(name) != nil {
		return nil, nil
	}
	ctx, cancel := context.WithTimeout(ctx, s.g.timeout)
	defer cancel()
	service, address, err := reachBranches(ctx, s.cluster)
	if err != nil {
		return nil, err
	}
	b, err := service.GetBranch(pageapi.WithSource(ctx, name), &pb.GetBranchRequest{})
	err = pageapi.CallError(address, err)
	if code := pageapi.CodeOf(err); code == pageapi.NotFound || code == pageapi.Invalid || err == nil && s.g.source != "" && b.Source != s.g.source {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	found := &sqlproxy.Branch{
		Name: b.Name, Login: b.Login, Password: b.Password, Database: b.Database, Restricted: b.Restricted, Expired: b.State == "expired", Number: b.Number, Opened: pg.LSN(b.OpenedLsn),
		Wake: func(ctx context.Context, gone uint64) (*sqlproxy.BranchServer, error) {
			return wake(ctx, host, name, gone)
		},
	}
	if found.Account = b.Name + "/" + b.Login; b.Restricted {
		found.Account = "developer " + b.Owner
	}
	if s.hba != "" {
		found.Rules, err = hba.FromFile(s.hba)
	}
	return found, err
}

// tooMany marks an error as sqlproxy.ErrTooMany, and keeps its text.
type tooMany struct{ error }

func (e tooMany) Unwrap() []error { return []error{e.error, sqlproxy.ErrTooMany} }

func wake(ctx context.Context, host *branchserver.Host, name string, gone uint64) (*sqlproxy.BranchServer, error) {
	s, err := host.Wake(ctx, name, gone)
	if errors.Is(err, branchserver.ErrFull) {
		return nil, tooMany{err}
	} else if err != nil {
		return nil, err
	}
	server := &sqlproxy.BranchServer{Epoch: s.Epoch, Password: s.Branch.Password, Door: s.Door}
	if s.Door == "" {
		server.Socket, server.Life, server.AwaitSafe, server.Lost, server.Release = s.Socket(), s.Life(), s.AwaitSafe, s.Lost, s.Release
	}
	return server, nil
}

// reachBranches is reachCluster for the branch service.
func reachBranches(ctx context.Context, c *pageapi.Client) (pb.BranchServiceClient, string, error) {
	_, address, err := reachCluster(ctx, c)
	if err != nil {
		return nil, "", err
	}
	service, err := pageapi.BranchesAt(c, address)
	return service, address, err
}
