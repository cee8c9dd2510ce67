package backend

import (
	"context"
	"errors"
	"fmt"

	"everpage/cluster/command"
	"everpage/cmd/compute/endpoint/branchserver"
	"everpage/cmd/compute/endpoint/sqlproxy"
	"everpage/cmd/internal/hba"
	"everpage/cmd/internal/sources"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

// Branch returns the branch with a name, or nil if there is none that is served here.
func (c *Cluster) Branch(ctx context.Context, name string) (*sqlproxy.Branch, error) {
	if command.CheckBranchName(name) != nil {
		return nil, nil
	}
	ctx, cancel := context.WithTimeout(ctx, c.Timeout)
	defer cancel()
	_, address, err := sources.ReachCluster(ctx, c.Client)
	if err != nil {
		return nil, err
	}
	service, err := pageapi.BranchesAt(c.Client, address)
	if err != nil {
		return nil, err
	}
	b, err := service.GetBranch(pageapi.WithSource(ctx, name), &pb.GetBranchRequest{})
	err = pageapi.CallError(address, err)
	if code := pageapi.CodeOf(err); code == pageapi.NotFound || code == pageapi.Invalid || (err == nil && c.Only != "" && b.Source != c.Only) {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	found := &sqlproxy.Branch{
		Name: b.Name, Login: b.Login, Password: b.Password, Database: b.Database, Restricted: b.Restricted,
		Number: b.Number, EarlierNumbers: b.EarlierNumbers, Opened: pg.LSN(b.OpenedLsn),
		Wake: func(ctx context.Context, gone uint64) (*sqlproxy.BranchServer, error) {
			return wake(ctx, c.Host, name, gone)
		},
	}
	switch {
	case b.State == "expired":
		found.Closed = fmt.Errorf("branch %q has expired", b.Name)
	case b.State == "revoked":
		found.Closed = fmt.Errorf("branch %q is closed because its owner's certificate was revoked", b.Name)
	case b.Restricted && b.Outdated:
		found.Closed = fmt.Errorf(`the data of branch %q predates the current masking script; run "everpage branch reset %[1]s latest"`, b.Name)
	}
	found.Account = b.Name + "/" + b.Login
	if b.Restricted {
		found.Account = "developer " + b.Owner
	}
	if c.HBAFile != "" {
		found.Rules, err = hba.FromFile(c.HBAFile)
	}
	return found, err
}

func wake(ctx context.Context, host *branchserver.Host, name string, gone uint64) (*sqlproxy.BranchServer, error) {
	s, err := host.Wake(ctx, name, gone)
	if errors.Is(err, branchserver.ErrFull) {
		return nil, marked{err, sqlproxy.ErrTooMany}
	} else if err != nil {
		return nil, err
	}
	server := &sqlproxy.BranchServer{Epoch: s.Epoch, Password: s.Branch.Password, Endpoint: s.Endpoint}
	if s.Endpoint == "" {
		server.Socket, server.Life, server.AwaitSafe, server.Lost, server.Release = s.Socket(), s.Life(), s.AwaitSafe, s.Lost, s.Release
		server.Privileges, server.ReportUnlogged, server.Unsorted = s.Privileges, s.ReportUnlogged, s.Unsorted
		server.PartitionWarning = s.PartitionWarning()
		server.DamageWarning = s.DamageWarning()
	}
	return server, nil
}
