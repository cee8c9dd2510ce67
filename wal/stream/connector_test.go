package stream_test

import (
	"context"
	"net"
	"sync/atomic"
	"testing"

	"github.com/jackc/pgx/v5/pgproto3"

	"everpage/wal/stream"
)

// countingNetwork counts the connections that it dials.
type countingNetwork struct{ dials atomic.Int32 }

func (n *countingNetwork) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	n.dials.Add(1)
	return new(net.Dialer).DialContext(ctx, network, address)
}

func TestConnectorUsesItsNetwork(t *testing.T) {
	ctx, network := t.Context(), &countingNetwork{}
	via := stream.Connector{Network: network}
	conninfo := fakeServer(t, &pgproto3.ErrorResponse{Severity: "FATAL", Code: "28P01", Message: "wrong password"}, nil)
	check := func(call string, err error, want int32) {
		t.Helper()
		if got := network.dials.Swap(0); got != want || err == nil {
			t.Errorf("%s: %d connections and the error %v, want %d and a refusal", call, got, err, want)
		}
	}
	_, err := via.ReadActivity(ctx, conninfo, stream.ServerIdentity{})
	check("ReadActivity", err, 1)
	_, err = via.SynchronousNames(ctx, conninfo, stream.ServerIdentity{})
	check("SynchronousNames", err, 1)
	_, err = via.StandbyBackupEnd(ctx, conninfo, "backup", stream.BackupStart{})
	check("StandbyBackupEnd", err, 2)
	_, err = stream.Preflight(ctx, stream.PlanOptions{Connector: via, Conninfo: conninfo, Cluster: "main", Node: "node1"})
	check("Preflight", err, 2)
}
