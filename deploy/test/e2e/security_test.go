package e2e

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"

	"everpage/cluster/link"
	"everpage/cluster/pki"
	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

// harm are the requests with which strangers destroyed history, got secrets or stopped the cluster before there were certificates.
var harm = map[string]func(context.Context, grpc.ClientConnInterface) error{
	"Detach": func(ctx context.Context, c grpc.ClientConnInterface) error {
		_, err := pb.NewAdminServiceClient(c).Detach(ctx, &pb.DetachRequest{Force: true})
		return err
	},
	"SetRetention": func(ctx context.Context, c grpc.ClientConnInterface) error {
		_, err := pb.NewBackupServiceClient(c).SetRetention(ctx, &pb.SetRetentionRequest{Seconds: 1})
		return err
	},
	"Attach": func(ctx context.Context, c grpc.ClientConnInterface) error {
		_, err := pb.NewAdminServiceClient(c).Attach(ctx, &pb.AttachRequest{Conninfo: "host=127.0.0.1 port=" + pgtest.ClosedPort(), DryRun: true})
		return err
	},
	"DropHistory": func(ctx context.Context, c grpc.ClientConnInterface) error {
		_, err := pb.NewAdminServiceClient(c).DropHistory(ctx, &pb.DropHistoryRequest{Branch: 1})
		return err
	},
	"Propose": func(ctx context.Context, c grpc.ClientConnInterface) error {
		_, err := pb.NewNodeServiceClient(c).Propose(ctx, &pb.ProposeRequest{Command: []byte{1}})
		return err
	},
	"Join": func(ctx context.Context, c grpc.ClientConnInterface) error {
		_, err := pb.NewNodeServiceClient(c).Join(ctx, &pb.JoinRequest{Id: "1", Name: "eve", PageAddress: "127.0.0.1:" + pgtest.ClosedPort()})
		return err
	},
	"FetchSecrets": func(ctx context.Context, c grpc.ClientConnInterface) error {
		_, err := pb.NewNodeServiceClient(c).FetchSecrets(ctx, &pb.FetchSecretsRequest{Token: strings.Repeat("0", 32), By: "eve"})
		return err
	},
	"MakeToken": func(ctx context.Context, c grpc.ClientConnInterface) error {
		_, err := pb.NewAdminServiceClient(c).MakeToken(ctx, &pb.MakeTokenRequest{})
		return err
	},
	"IssueCertificate": func(ctx context.Context, c grpc.ClientConnInterface) error {
		_, request, err := pki.NewKey()
		if err != nil {
			return err
		}
		_, err = pb.NewAdminServiceClient(c).IssueCertificate(ctx, &pb.IssueCertificateRequest{Name: "eve", Role: "admin", Request: request})
		return err
	},
	"FetchWAL": func(ctx context.Context, c grpc.ClientConnInterface) error {
		s, err := pb.NewNodeServiceClient(c).FetchWAL(ctx, &pb.FetchWALRequest{Branch: 1, Timeline: 1})
		if err == nil {
			_, err = s.Recv()
		}
		return err
	},
}

// reads are what a reader may do, and nobody without a certificate.
var readings = map[string]func(context.Context, grpc.ClientConnInterface) error{
	"GetClusterState": func(ctx context.Context, c grpc.ClientConnInterface) error {
		_, err := pb.NewPageServiceClient(c).GetClusterState(ctx, &pb.GetClusterStateRequest{At: &pb.Position{}})
		return err
	},
	"ListRelations": func(ctx context.Context, c grpc.ClientConnInterface) error {
		s, err := pb.NewPageServiceClient(c).ListRelations(ctx, &pb.ListRelationsRequest{At: &pb.Position{}})
		if err == nil {
			_, err = s.Recv()
		}
		return err
	},
}

// connectAs reaches a node as somebody on another machine does, not by its socket.
func connectAs(t *testing.T, address string, own *pki.Credentials) grpc.ClientConnInterface {
	t.Helper()
	d := &link.Dialer{Plain: func(string) bool { return own == nil }}
	if own != nil {
		d.Own = link.Showing(own)
	}
	conn, err := grpc.NewClient("passthrough:///"+address, grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithContextDialer(d.Dial))
	noError(t, err)
	t.Cleanup(func() { conn.Close() })
	return conn
}

// certificate has the node make one.
func certificate(t *testing.T, n *nodetest.Node, name, role string) *pki.Credentials {
	t.Helper()
	file := filepath.Join(t.TempDir(), name+".pem")
	n.Must(t, "cert", "issue", name, "--role", role, "--out", file)
	own, err := pki.Load(pki.Files{Certificate: file})
	noError(t, err)
	return own
}

// TestStrangersAreRefused: whoever reaches the ports has no certificate, one of the wrong role, one of another cluster or one that was revoked.
func TestStrangersAreRefused(t *testing.T) {
	t.Parallel()
	s := newPrimary(t)
	s.MustSQL(t, "postgres", "create role follower superuser replication login password 'Unspeakable-1'")
	n, other := newNode(t), newNode(t)
	uri := strings.Replace(s.URI("postgres"), "postgres@", "follower:Unspeakable-1@", 1)
	if r := n.Run(t.Context(), "attach", uri, "--wait", "--quiet"); r.Code != 0 {
		t.Fatalf("attach: %s", r.Stderr)
	}
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	authority := strings.Split(n.Must(t, "node", "token"), ".")[1]
	reader := certificate(t, n, "reader", "reader")
	revoked := certificate(t, n, "gone", "admin")
	lent, err := pageapi.Certificate(ctx, pb.NewAdminServiceClient(connectAs(t, n.Address(), revoked)), "", "", time.Hour)
	noError(t, err)
	n.Must(t, "cert", "revoke", "gone")
	for _, c := range []struct {
		who  string
		own  *pki.Credentials
		want codes.Code
	}{
		{"without TLS", nil, codes.Unavailable},
		{"without a certificate", pki.Pinned(strings.TrimSpace(authority)), codes.PermissionDenied},
		{"with a revoked certificate", revoked, codes.PermissionDenied},
		{"with a certificate that was lent for a revoked one", lent, codes.PermissionDenied},
		{"with an administrator's certificate of another cluster", certificate(t, other, "admin", "admin"), codes.Unavailable},
	} {
		conn := connectAs(t, n.Address(), c.own)
		for _, list := range []map[string]func(context.Context, grpc.ClientConnInterface) error{harm, readings} {
			for name, call := range list {
				if err := call(ctx, conn); status.Code(err) != c.want && !(name == "FetchSecrets" && status.Code(err) == codes.FailedPrecondition) {
					t.Errorf("%s %s: %v, want %s", c.who, name, err, c.want)
				}
			}
		}
	}
	conn := connectAs(t, n.Address(), reader)
	for name, call := range harm {
		if err := call(ctx, conn); status.Code(err) != codes.PermissionDenied {
			t.Errorf("a reader may %s: %v", name, err)
		}
	}
	for name, call := range readings {
		if err := call(ctx, conn); err != nil {
			t.Errorf("a reader may not %s: %v", name, err)
		}
	}
	if st, err := n.Status(ctx); err != nil || st.State != "streaming" {
		t.Errorf("after all that the node is %+v: %v", st, err)
	}
	if log := n.Log(); !strings.Contains(log, `who="reader (reader)"`) || !strings.Contains(log, "call=AdminService/Detach") || strings.Contains(log, "Unspeakable") {
		t.Error("the log does not tell who was refused what, or tells the password")
	}
	refuseRaft(t, n, reader)
	nowhere(t, n.Data(), "Unspeakable")
}

// TestRefusedCallsDoNotFillTheDisk_Slow: anybody who reaches the port can be refused as often as he likes.
func TestRefusedCallsDoNotFillTheDisk_Slow(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	conn := connectAs(t, n.Address(), pki.Pinned(strings.TrimSpace(strings.Split(n.Must(t, "node", "token"), ".")[1])))
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	for range 2000 {
		if err := harm["Detach"](ctx, conn); status.Code(err) != codes.PermissionDenied {
			t.Fatal(err)
		}
	}
	if lines := strings.Count(n.Log(), "call=AdminService/Detach"); lines == 0 || lines > 100 {
		t.Errorf("2000 refused calls are told in %d lines", lines)
	}
	n.Must(t, "cert", "issue", "somebody", "--role", "reader", "--out", filepath.Join(t.TempDir(), "somebody.pem"))
	if !strings.Contains(n.Log(), "call=AdminService/IssueCertificate") {
		t.Error("after that the log does not tell what was changed any more")
	}
}

// refuseRaft: the Raft port is for nodes only.
func refuseRaft(t *testing.T, n *nodetest.Node, reader *pki.Credentials) {
	t.Helper()
	b, err := os.ReadFile(filepath.Join(n.Data(), "cluster", "identity.json"))
	noError(t, err)
	var id struct {
		Raft      string
		ClusterID string `json:"cluster_id"`
	}
	noError(t, json.Unmarshal(b, &id))
	for who, wrap := range map[string]func(net.Conn) net.Conn{
		"without TLS":                 func(c net.Conn) net.Conn { return c },
		"with a reader's certificate": func(c net.Conn) net.Conn { return tls.Client(c, reader.Client("127.0.0.1")) },
	} {
		raw, err := net.Dial("tcp", id.Raft)
		noError(t, err)
		defer raw.Close()
		noError(t, raw.SetDeadline(time.Now().Add(patience)))
		c := wrap(raw)
		_, _ = c.Write(append([]byte{byte(len(id.ClusterID))}, id.ClusterID...)) // it may be closed already
		if n, err := c.Read(make([]byte, 1)); n > 0 || errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("the Raft port listens to somebody %s: %v", who, err)
		}
	}
}

// nowhere fails if a file below a directory has a text.
func nowhere(t *testing.T, dir, text string) {
	t.Helper()
	for _, path := range filesContaining(t, dir, text) {
		t.Errorf("%s has the primary's password", path)
	}
}

// TestPasswordGetsANewKey_Slow: the primary's password is encrypted anew after the keys were changed, and nodes go on connecting with it.
func TestPasswordGetsANewKey_Slow(t *testing.T) {
	t.Parallel()
	s := pgtest.New(t, pgtest.Config{HBA: []string{"host all,replication follower 127.0.0.1/32 scram-sha-256"}})
	s.MustSQL(t, "postgres", "create role follower superuser replication login password 'Unspeakable-4'")
	n := newNode(t)
	if r := n.Run(t.Context(), "attach", strings.Replace(s.URI("postgres"), "postgres@", "follower:Unspeakable-4@", 1), "--wait", "--quiet"); r.Code != 0 {
		t.Fatalf("attach: %s", r.Stderr)
	}
	sealed := func() string {
		return regexp.MustCompile(`sealed:[\w-]+`).FindString(textOfFile(t, filepath.Join(n.Data(), "cluster", "state")))
	}
	var first string
	eventually(t, "the password is encrypted", func() (bool, string) { first = sealed(); return first != "", first })
	n.Must(t, "cert", "rotate-gossip")
	eventually(t, "the password is encrypted by the new key", func() (bool, string) { now := sealed(); return now != "" && now != first, now })
	noError(t, n.Stop())
	noError(t, n.StartAgain(t.Context()))
	s.MustSQL(t, "postgres", "create table t as select 1 i")
	caughtUp(t, n, s)
	nowhere(t, n.Data(), "Unspeakable")
}

// TestTokensLetOneNodeIn: a token works once, and not for another cluster. Its node then is one like the others.
func TestTokensLetOneNodeIn(t *testing.T) {
	t.Parallel()
	n, other := newNode(t), newNode(t)
	token := filepath.Join(t.TempDir(), "token")
	write := func(from *nodetest.Node) {
		noError(t, os.WriteFile(token, []byte(from.Must(t, "node", "token")), 0o600))
	}
	write(n)
	join := func(name string, to *nodetest.Node) error {
		second, err := nodetest.Start(t.Context(), nodetest.Config{Binary: everpage, Data: filepath.Join(t.TempDir(), name),
			Args: []string{"--segment-blocks", "16", "--node", name, "--join", to.Address(), "--token-file", token}})
		if err == nil {
			t.Cleanup(second.Kill9)
		}
		return err
	}
	noError(t, join("node2", n))
	if err := join("node3", n); err == nil || !strings.Contains(err.Error(), "has already been used") {
		t.Errorf("a token lets a second node in: %v", err)
	}
	write(other)
	if err := join("node4", n); err == nil || !strings.Contains(err.Error(), "not the cluster that the token is for") {
		t.Errorf("a token of another cluster: %v", err)
	}
	if list := nodeList(t, n); len(list) != 2 {
		t.Errorf("nodes %+v", list)
	}
}

// TestOpenClusterGetsCertificates_Slow: three nodes that let everybody in get certificates one after the other, while they are read from. No read fails.
func TestOpenClusterGetsCertificates_Slow(t *testing.T) {
	t.Parallel()
	s := newPrimary(t)
	paths := fillTables(t, s, 3000)
	s.MustSQL(t, "postgres", "create role follower superuser replication login password 'Unspeakable-2'")
	nodes := newCluster(t, 3, "--insecure")
	n := nodes[0]
	uri := strings.Replace(s.URI("postgres"), "postgres@", "follower:Unspeakable-2@", 1)
	if r := n.Run(t.Context(), "attach", uri, "--wait", "--quiet", "--insecure"); r.Code != 0 {
		t.Fatalf("attach: %s", r.Stderr)
	}
	all := map[string]int{"node1": 8, "node2": 8, "node3": 8}
	settled(t, n, all)
	at, err := pg.ParseLSN(s.MustSQL(t, "postgres", "select pg_current_wal_insert_lsn()")[0][0])
	noError(t, err)
	for _, x := range nodes {
		waitReadable(t, x, at)
	}
	reading := startReading(t, nodes, paths, at)
	early := connectAs(t, n.Address(), nil)
	noError(t, readings["GetClusterState"](t.Context(), early))
	n.Must(t, "cert", "init")
	for i, x := range nodes {
		args := []string{"--segment-blocks", "16", "--dead-after", "5s"}
		if i > 0 {
			token := filepath.Join(t.TempDir(), "token")
			noError(t, os.WriteFile(token, []byte(n.Must(t, "node", "token")), 0o600))
			args = append(args, "--node", "node"+string(rune('1'+i)), "--token-file", token)
		} else {
			args = append(args, "--shards", "8")
		}
		noError(t, x.Stop())
		x.SetArgs(args...)
		noError(t, x.StartAgain(t.Context()))
		settled(t, n, all)
	}
	eventually(t, "all nodes have certificates", succeeds(t, n, "cluster", "set", "tls", "required"))
	reading.end(t, "nodes get certificates")
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	if err := readings["GetClusterState"](ctx, early); err == nil {
		t.Error("a connection that began without TLS goes on")
	}
	for _, x := range nodes {
		eventually(t, "it refuses who comes without TLS", func() (bool, string) {
			err := readings["GetClusterState"](ctx, connectAs(t, x.Address(), nil))
			return status.Code(err) == codes.Unavailable, fmt.Sprint(err)
		})
	}
	if list := nodeList(t, n); len(list) != 3 || !list[0].Alive || !list[1].Alive || !list[2].Alive {
		t.Errorf("nodes %+v", list)
	}
}
