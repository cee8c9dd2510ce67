package e2e

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"regexp"
	"slices"
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/emptypb"

	"everpage/deploy/test/pgtest"
	pb "everpage/pageapi/pagepb/everpage/v1"
)

// A failover loses a delete, and the new primary gives its ID to an insert.
func TestRemarksOnXID_Slow(t *testing.T) {
	t.Parallel()
	servers, n := newPair(t, pgtest.DefaultMajor, nil), newNode(t, "--insecure")
	s := &rowHistoryScene{primary: servers.primary}
	s.read(t, n)
	servers.primary.MustSQL(t, "postgres", "create table log (i int)")
	n.Must(t, "attach", servers.conninfo(), "--wait", "--quiet", "--insecure")
	shared := commit(t, servers.primary, 1, 1)[0]
	servers.cut()
	reused := servers.primary.MustSQL(t, "postgres", "delete from log where i = 1 returning txid_current()")[0][0]
	refill := commit(t, servers.primary, 1, 1)[0]
	caughtUp(t, n, servers.primary)
	noError(t, servers.primary.Stop(t.Context(), pgtest.Fast))
	servers.promote()
	onBranch(t, n, 2, 2)
	if xid := commit(t, servers.primary, 2, 2)[0]; xid != reused {
		t.Fatalf("the new primary began with transaction %s, want %s", xid, reused)
	}
	caughtUp(t, n, servers.primary)

	common := slices.Concat(s.common, []string{"--insecure", "--source", "default"})
	run := func(t *testing.T, args ...string) string { return n.Must(t, slices.Concat(args, common)...) }
	// follow runs the command that ends the line with a text.
	follow := func(t *testing.T, out, text string) string {
		t.Helper()
		match := regexp.MustCompile(text + `.*: everpage (.*--server=.*--source default.*)`).FindStringSubmatch(out)
		if match == nil {
			t.Fatalf("no command for the same server and source follows %q:\n%s", text, out)
		}
		return n.Must(t, strings.Fields(match[1])...)
	}
	const note = "lineage 1 has another transaction"
	for _, command := range []string{"changes", "undo"} {
		t.Run(command+" of a reused ID", func(t *testing.T) {
			out := follow(t, run(t, command, "--xid", reused), note)
			if !strings.Contains(out, "delete  i=1") || strings.Contains(out, "has another transaction") {
				t.Errorf("want the lost delete, without a note on the ID:\n%s", out)
			}
		})
	}
	t.Run("a reused ID is not applied", func(t *testing.T) {
		uri := servers.primary.URI("postgres")
		apply := slices.Concat([]string{"undo", "--xid", reused, "--into", uri, "--apply"}, common)
		refused(t, n, 1, []string{note, "add --branch 2"}, apply...)
		want(t, uri, "select count(*) from log where i = 2", "1")
		run(t, "undo", "--xid", reused, "--branch", "2", "--file", "-")
	})
	t.Run("equal row in the lost lineage", func(t *testing.T) {
		r := n.Run(t.Context(), slices.Concat([]string{"undo", "--xid", reused, "--branch", "1"}, common)...)
		wantText(t, fmt.Sprint(r.Stdout, "exit code ", r.Code), "wrote an equal row (transaction "+refill+")", "exit code 7")
	})
	t.Run("shared ID", func(t *testing.T) {
		if out := run(t, "changes", "--xid", shared); strings.Contains(out, "lineage") {
			t.Errorf("a commit before the fork has a note:\n%s", out)
		}
	})
	t.Run("failed search", func(t *testing.T) {
		args := []string{"changes", "--xid", shared, "-o", "json", "--server", relayWithoutSeries(t, n.Address())}
		r := n.Run(t.Context(), slices.Concat(args, common)...)
		hasRows := json.Valid([]byte(r.Stdout)) && strings.Contains(r.Stdout, `"new": {"i": "1"}`)
		if r.Code != 1 || !hasRows || !strings.Contains(r.Stdout, "could not search") || !strings.Contains(r.Stderr, "incomplete") {
			t.Errorf("exit code %d, want 1 with the rows and the reason:\n%s%s", r.Code, r.Stdout, r.Stderr)
		}
	})
}

// relayWithoutSeries returns the address of a relay to an insecure node. It fails a request for the notable transactions
// of one byte of WAL, by which the search for a series reads its seed.
func relayWithoutSeries(t *testing.T, address string) string {
	node, err := grpc.NewClient(address, grpc.WithTransportCredentials(insecure.NewCredentials()))
	noError(t, err)
	t.Cleanup(func() { node.Close() })
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	noError(t, err)
	server := grpc.NewServer(grpc.UnknownServiceHandler(func(_ any, client grpc.ServerStream) error {
		method, _ := grpc.MethodFromServerStream(client)
		var request proto.Message = &emptypb.Empty{} // which keeps all fields as unknown ones
		if strings.HasSuffix(method, "/ListNotable") {
			request = &pb.ListNotableRequest{}
		}
		if err := client.RecvMsg(request); err != nil {
			return err
		}
		if span, ok := request.(*pb.ListNotableRequest); ok && span.At == span.After+1 {
			return status.Error(codes.NotFound, "the test fails this call")
		}
		return relayCall(client, node, method, request)
	}))
	go server.Serve(listener)
	t.Cleanup(server.Stop)
	return listener.Addr().String()
}

// relayCall sends one request to a node, and its responses to the client.
func relayCall(client grpc.ServerStream, node *grpc.ClientConn, method string, request proto.Message) error {
	headers, _ := metadata.FromIncomingContext(client.Context())
	call, err := node.NewStream(metadata.NewOutgoingContext(client.Context(), headers), &grpc.StreamDesc{ServerStreams: true}, method)
	if err != nil {
		return err
	}
	if err := call.SendMsg(request); err != nil {
		return err
	}
	for {
		var response emptypb.Empty
		err := call.RecvMsg(&response)
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}
		if err := client.SendMsg(&response); err != nil {
			return err
		}
	}
}
