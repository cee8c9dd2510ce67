package simpg

import (
	"context"
	"fmt"
	"io"
	"net"
	"strings"
	"sync"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"

	"everpage/cmd/compute/sortorder"
	"everpage/wal/stream"
)

// This file records the answers that never change. To learn the queries, it lets the product's own code examine the
// real server through a proxy.

func (r *recorder) recordAnswers(ctx context.Context, configuration map[string][]byte) error {
	settings, err := r.server.SQL(ctx, database, "SHOW ALL")
	if err != nil {
		return err
	}
	r.Settings = map[string]string{}
	for _, row := range settings {
		r.Settings[row[0]] = row[1]
	}

	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return err
	}
	p := &proxy{server: fmt.Sprint("127.0.0.1:", r.server.Port())}
	p.running.Go(func() { p.accept(listener) })
	err = examine(ctx, conninfo(listener.Addr().String()), configuration)
	listener.Close()
	p.running.Wait()
	if err != nil {
		return err
	}

	r.Answers = map[string]result{}
	for _, query := range p.queries {
		if strings.HasPrefix(query, "SHOW ") {
			continue
		}
		results, err := r.conn.PgConn().Exec(ctx, query).ReadAll()
		if err != nil {
			return fmt.Errorf("%s: %w", query, err)
		}
		r.Answers[query] = resultOf(results[len(results)-1])
	}
	_, err = r.conn.PgConn().Exec(ctx, "RESET ALL").ReadAll()
	return err
}

func resultOf(answer *pgconn.Result) result {
	converted := result{Columns: len(answer.FieldDescriptions)}
	for _, values := range answer.Rows {
		row := make([]string, len(values))
		for i, value := range values {
			row[i] = string(value)
			if value == nil {
				row[i] = null
			}
		}
		converted.Rows = append(converted.Rows, row)
	}
	return converted
}

// examine asks what a node asks about a server's configuration.
func examine(ctx context.Context, conninfo string, configuration map[string][]byte) error {
	if _, err := stream.Preflight(ctx, stream.PlanOptions{Conninfo: conninfo, Cluster: "recorder", Node: "recorder"}); err != nil {
		return err
	}
	conn, err := stream.Connect(ctx, conninfo, stream.SQL, "recorder")
	if err != nil {
		return err
	}
	defer conn.Close()
	first, err := stream.ReadFiles(ctx, conn, configuration, nil)
	if err != nil {
		return err
	}
	if _, err := stream.ReadFiles(ctx, conn, first.Files, nil); err != nil { // it also asks for the files that it has added
		return err
	}
	if _, err := stream.ReadRecovery(ctx, conn); err != nil {
		return err
	}
	_, err = sortorder.Server{Major: major, Query: conn.Query}.Candidates(ctx)
	return err
}

// proxy collects the queries of SQL connections. If it fails, so does its client.
type proxy struct {
	server  string
	running sync.WaitGroup

	mu      sync.Mutex
	queries []string
}

func (p *proxy) accept(listener net.Listener) {
	for {
		client, err := listener.Accept()
		if err != nil {
			return
		}
		p.running.Go(func() { p.forward(client) })
	}
}

func (p *proxy) forward(client net.Conn) {
	defer client.Close()
	server, err := net.Dial("tcp", p.server)
	if err != nil {
		return
	}
	defer server.Close()
	p.running.Go(func() { _, _ = io.Copy(client, server) })

	messages := pgproto3.NewBackend(io.TeeReader(client, server), io.Discard)
	first, err := messages.ReceiveStartupMessage()
	if err != nil {
		return
	}
	startup, ok := first.(*pgproto3.StartupMessage)
	if !ok {
		return
	}
	for {
		message, err := messages.Receive()
		if err != nil {
			return
		}
		if query, ok := message.(*pgproto3.Query); ok && !isReplication(startup) {
			p.mu.Lock()
			p.queries = append(p.queries, query.String)
			p.mu.Unlock()
		}
	}
}
