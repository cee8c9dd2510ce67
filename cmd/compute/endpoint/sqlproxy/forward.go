package sqlproxy

import (
	"bufio"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"maps"
	"net"
	"strconv"
	"sync"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"
)

// endpointWait is how long another endpoint may take for its first byte until it counts as gone.
const endpointWait = 3 * time.Second

// dialEndpoint is dial for a branch whose server another endpoint runs. It logs in there like any client. The error wraps
// errNoServer if that endpoint is gone.
func dialEndpoint(ctx context.Context, address string, b *Branch, parameters map[string]string) (l *link, greeting reply, err error) {
	host, port, err := net.SplitHostPort(address)
	number, portErr := strconv.ParseUint(port, 10, 16)
	config, configErr := pgconn.ParseConfig("")
	if err := errors.Join(err, portErr, configErr); err != nil {
		return nil, greeting, fmt.Errorf("%w: %w", errNoServer, err)
	}
	config.Host, config.Port, config.Fallbacks, config.ConnectTimeout = host, uint16(number), nil, 0
	config.User, config.Database, config.Password = parameters["user"], parameters["database"], b.Password
	config.RuntimeParams = maps.Clone(parameters)
	delete(config.RuntimeParams, "database")
	config.RuntimeParams[sourceSetting], config.RuntimeParams[forwardedSetting] = b.Name, "on"
	// Endpoints need not share an authority. SCRAM proves that the other one knows the password, and is bound to its certificate.
	config.TLSConfig, config.ChannelBinding = &tls.Config{InsecureSkipVerify: true, ServerName: endpointServerName}, "require"
	config.LookupFunc = func(_ context.Context, host string) ([]string, error) { return []string{host}, nil }
	config.DialFunc = func(ctx context.Context, _, _ string) (net.Conn, error) {
		conn, err := (&net.Dialer{Timeout: endpointWait}).DialContext(ctx, "tcp", address)
		if err != nil {
			return nil, err
		}
		return &probing{Conn: conn}, conn.SetReadDeadline(time.Now().Add(endpointWait))
	}
	var notices []byte
	config.OnNotice = func(_ *pgconn.PgConn, n *pgconn.Notice) {
		notices, _ = (&pgproto3.NoticeResponse{
			Severity: n.Severity, SeverityUnlocalized: n.SeverityUnlocalized, Code: n.Code, Message: n.Message, Detail: n.Detail, Hint: n.Hint,
		}).Encode(notices) // it is no longer than the one received
	}
	conn, err := pgconn.ConnectConfig(ctx, config)
	if r, ok := errors.AsType[*refusal](err); ok {
		return nil, greeting, r
	}
	if e, ok := errors.AsType[*pgconn.PgError](err); ok && e.Code != codeElsewhere && e.Code != codePassword {
		return nil, greeting, &refusal{e.Code, e.Message, e.Hint}
	} else if err != nil {
		return nil, greeting, fmt.Errorf("%w at %s: %w", errNoServer, address, err)
	}
	raw, err := hijack(ctx, conn)
	if err != nil {
		return nil, greeting, fmt.Errorf("could not relay the session to %s: %w", address, err)
	}
	context.AfterFunc(ctx, func() { raw.Conn.Close() })
	greeting.messages, _ = (&pgproto3.AuthenticationOk{}).Encode(nil) // these are short enough
	for name, value := range raw.ParameterStatuses {
		greeting.messages, _ = (&pgproto3.ParameterStatus{Name: name, Value: value}).Encode(greeting.messages)
	}
	greeting.messages = append(greeting.messages, notices...)
	greeting.ready, _ = (&pgproto3.ReadyForQuery{TxStatus: raw.TxStatus}).Encode(nil)
	key := pgproto3.BackendKeyData{ProcessID: raw.PID, SecretKey: raw.SecretKey}
	return &link{endpoint: address, conn: raw.Conn, from: bufio.NewReader(raw.Conn), key: key}, greeting, nil
}

// hijack takes a session's socket from the driver, or closes the session. After a slow write, the driver leaves a
// goroutine that reads from the socket. It would swallow the next response, so it must end first.
func hijack(ctx context.Context, conn *pgconn.PgConn) (*pgconn.HijackedConn, error) {
	if err := conn.SyncConn(ctx); err != nil {
		return nil, errors.Join(err, conn.Close(ctx))
	}
	raw, err := conn.Hijack()
	if err != nil {
		return nil, errors.Join(err, conn.Close(ctx))
	}
	return raw, nil
}

// probing is a connection whose read deadline applies to the first response only: a wake may take any time.
type probing struct {
	net.Conn
	heard sync.Once
}

func (c *probing) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if n > 0 {
		c.heard.Do(func() { _ = c.SetReadDeadline(time.Time{}) })
	}
	return n, err
}
