//go:build long

package e2e

// This file has that part of the load of a failoverSite which depends on the files that the WAL does not rebuild.

import (
	"context"
	"fmt"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"

	"everpage/deploy/test/internal/ledger"
	"everpage/deploy/test/pgtest"
	"everpage/deploy/test/primarytest"
)

// filesLoad is a subscriber, a second backup, and clients that change settings and catalogs.
type filesLoad struct {
	*failoverSite
	subscriber *pgtest.Server
	repository string       // of pgBackRest
	setting    atomic.Int64 // the last confirmed value of changedSetting
}

const changedSetting = "log_parameter_max_length"

// pgBackRest returns its command line. All machines share the repository.
func (l *filesLoad) pgBackRest(data string) string {
	// Not all of its commands accept the option for the lock.
	const line = "PGBACKREST_LOCK_PATH=%[1]s/lock pgbackrest --no-config --stanza=main --repo1-path=%[1]s/repo --log-level-file=off --pg1-path=%[2]s"
	return fmt.Sprintf(line, l.repository, data)
}

func (s *failoverSite) startFilesLoad(clients *ledger.Clients) *filesLoad {
	l := &filesLoad{failoverSite: s, repository: sharedDirectory(s.t)}
	l.startBackup()
	l.subscriber = pgtest.New(s.t, pgtest.Config{
		Major: s.major, Settings: map[string]string{"wal_receiver_timeout": "5s", "wal_retrieve_retry_interval": "500ms", "shared_buffers": "16MB"},
	})
	s.must("create publication ledger for table acks")
	conninfo := strings.ReplaceAll(strings.ReplaceAll(s.url(), "+", "%20"), "'", "''")
	l.subscriber.MustSQL(s.t, "postgres", ledger.CreateTable, "create subscription subscriber connection '"+conninfo+"' publication ledger")
	eventually(s.t, "the subscriber has copied the table", func() (bool, string) {
		state, err := l.subscriber.Value(withPatience(s.t), "postgres", "select srsubstate::text from pg_subscription_rel")
		return state == "r" || state == "s", fmt.Sprint(state, err)
	})
	clients.Go(ledger.Dial(s.url()), 200*time.Millisecond, l.changeSetting)
	clients.Go(ledger.Dial(s.url()), 2*time.Second, changeCatalogs)
	return l
}

// hasBackup is false for a major that the installed pgBackRest may not know.
func (l *filesLoad) hasBackup() bool { return l.major == int(pgtest.DefaultMajor) }

func (l *filesLoad) startBackup() {
	if !l.hasBackup() {
		return
	}
	noError(l.t, exec.CommandContext(l.t.Context(), "./backuptools.sh").Run())
	command := l.pgBackRest("$PWD") + " archive-push $PWD/%p" // the machines have different directories
	l.must("alter system set archive_mode = on", "alter system set archive_command = '"+command+"'")
	before := l.agents[l.holder()]
	directory := l.awaitHolder(before)
	noError(l.t, before.Stop())
	holder, _ := l.awaitOtherDirectory(directory)
	program := l.pgBackRest(dataOf(holder)) + " --pg1-socket-path=" + holder.Sockets
	l.asServer(holder, program+" stanza-create; "+program+" --start-fast backup")
	l.startSpare(before)
}

func (l *filesLoad) changeSetting(ctx context.Context, conn *pgx.Conn) error {
	ctx, cancel := context.WithTimeout(ctx, clientTimeout)
	defer cancel()
	next := l.setting.Load() + 1
	if _, err := conn.Exec(ctx, fmt.Sprintf("alter system set %s = %d", changedSetting, next)); err != nil {
		return err
	}
	l.setting.Store(next)
	return nil
}

// changeCatalogs makes the slots depend on old versions of catalog rows, and on the mappings of their rewrites.
func changeCatalogs(ctx context.Context, conn *pgx.Conn) error {
	ctx, cancel := context.WithTimeout(ctx, clientTimeout)
	defer cancel()
	for _, sql := range []string{
		"set lock_timeout = '100ms'",
		"drop table if exists changing; create table changing (a int); insert into changing values (1); " +
			"alter table changing add b text; insert into changing values (2, 'x')",
		"vacuum pg_attribute",
		"vacuum full pg_class",
	} {
		if _, err := conn.Exec(ctx, sql); err != nil {
			return err
		}
	}
	return nil
}

// check requires the last confirmed setting, and waits until the subscriber has all rows so far.
func (l *filesLoad) check() {
	l.t.Helper()
	confirmed := l.setting.Load()
	stored := l.awaitAnswer("select coalesce(max(setting), '0') from pg_file_settings where name = '" + changedSetting + "'")
	if n, _ := strconv.ParseInt(stored, 10, 64); n < confirmed {
		l.t.Errorf("%s is %s, although %d was confirmed", changedSetting, stored, confirmed)
	}
	last := l.awaitAnswer("select coalesce(max(id), 0) from acks")
	eventually(l.t, "the subscriber follows", func() (bool, string) {
		got, err := l.subscriber.Value(withPatience(l.t), "postgres", "select count(*) from acks where id = "+last)
		return got == "1" || last == "0", fmt.Sprint(err, l.subscriber.LogTail())
	})
}

// compare follows the end of all clients.
func (l *filesLoad) compare() {
	const digest = "select count(*) || ' ' || sum(id) from acks"
	rows := l.awaitAnswer(digest)
	eventually(l.t, "the subscriber equals the primary", func() (bool, string) {
		got, err := l.subscriber.Value(withPatience(l.t), "postgres", digest)
		return got == rows, fmt.Sprint(got, " beside ", rows, err, l.subscriber.LogTail())
	})
	l.subscriber.MustSQL(l.t, "postgres", "drop subscription subscriber")
	if l.hasBackup() {
		want(l.t, l.restoreBackup(l.agents[l.holder()]).URI("postgres"), digest, rows)
	}
}

// restoreBackup returns a server that has replayed the whole archive on the first backup.
func (l *filesLoad) restoreBackup(holder *primarytest.Agent) *pgtest.Server {
	l.asServer(holder, l.pgBackRest(dataOf(holder))+" --pg1-socket-path="+holder.Sockets+" check")
	dir := filepath.Join(sharedDirectory(l.t), "restored")
	l.asServer(holder, "cd /; "+l.pgBackRest(dir)+" --archive-mode=off restore")
	trustLoopback(l.t, dir)
	restored := openServer(l.t, dir, pgtest.Config{Major: l.major, Dir: dir + ".server", Settings: map[string]string{
		"max_prepared_transactions": "10", "max_logical_replication_workers": "0", "shared_buffers": "16MB", "wal_level": "logical",
	}})
	noError(l.t, restored.WaitTrue(l.t.Context(), "select not pg_is_in_recovery()"))
	return restored
}
