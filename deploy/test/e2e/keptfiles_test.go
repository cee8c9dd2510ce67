package e2e

// This file checks that a take-over of "everpage primary" keeps what a restart keeps.

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"everpage/backup/store"
	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
	"everpage/deploy/test/primarytest"
	"everpage/pageapi"
	"everpage/pageapi/datadir"
	pb "everpage/pageapi/pagepb/everpage/v1"
)

func dataOf(c *primarytest.Agent) string { return filepath.Join(c.Home(), "data") }

// asServer runs a script as the server's account, in the data directory of an agent.
func (m *managed) asServer(c *primarytest.Agent, script string) string {
	m.t.Helper()
	cmd := exec.CommandContext(withPatience(m.t), "runuser", "-u", "postgres", "--", "sh", "-ec", script)
	cmd.Dir = dataOf(c)
	out, err := cmd.CombinedOutput()
	if err != nil {
		m.t.Fatalf("%s: %v\n%s", script, err, out)
	}
	return string(out)
}

// crash kills a process of the holder's server, and returns the agent that runs its successor.
func (m *managed) crash(holder *primarytest.Agent) *primarytest.Agent {
	m.t.Helper()
	directory := m.awaitHolder(holder)
	m.killProcess(holder, "checkpointer")
	successor, _ := m.awaitOtherDirectory(directory)
	return successor
}

// acknowledge requires a fault of the kept files, and removes it as doctor says.
func (m *managed) acknowledge(fault string) (cause string) {
	m.t.Helper()
	found := diagnosed(m.t, m.node(), "kept files", fault)
	_, command, _ := strings.Cut(found.Cure, ": ")
	noError(m.t, exec.CommandContext(withPatience(m.t), "sh", "-c", command).Run())
	eventually(m.t, "the fault is acknowledged", func() (bool, string) {
		out := m.node().Run(m.t.Context(), "doctor").Stdout
		return !strings.Contains(out, fault), out
	})
	return found.Cause
}

const (
	makeKey = `openssl req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256 -subj /CN=db -keyout server.key -out server.crt 2>&1
		chmod 600 server.key`
	makeFiles = `mkdir -p conf.d own/empty; echo "work_mem = '9MB'" >conf.d/memory.conf; echo "include_dir = 'conf.d'" >>postgresql.conf
		head -c 600000 /dev/urandom >own/blob; printf '#!/bin/sh\n' >'own/run me'; chmod 750 'own/run me'; ln -s own/blob link
		echo gone >own/gone; rm own/gone; echo moved >before; mv before own/after; printf x >"$(printf 'own/\351')"`
	listFiles = `find *.conf server.* conf.d own link -printf '%p %m %l\n' | sort; find *.conf server.* conf.d own -type f -print0 | sort -z | xargs -0 md5sum`
)

func TestSuccessorHasTheSameFiles(t *testing.T) {
	t.Parallel()
	m := newManaged(t, 1)
	first := m.create()
	second := m.addSpare()
	m.asServer(first, makeKey+"\n"+makeFiles+"; touch recovery.signal core.1")
	m.must("alter system set ssl = on", "alter system set archive_command = 'upload --password=secret'")
	files := m.asServer(first, listFiles)

	noError(t, first.KillMachine())
	m.awaitHolder(second)
	if got := m.asServer(second, "test ! -e recovery.signal; test ! -e core.1; "+listFiles); got != files {
		t.Errorf("the successor has:\n%s\nits predecessor had:\n%s", got, files)
	}
	want(t, m.url(), "select current_setting('ssl') || current_setting('work_mem')", "on9MB")

	large := filepath.Join(dataOf(second), "dump.sql")
	if err := os.WriteFile(large, make([]byte, 17<<20), 0o600); !errors.Is(err, syscall.EDQUOT) {
		t.Errorf("a write beyond the limit: got %v", err)
	}
	m.awaitLog(second, "the nodes keep at most")
	m.must("alter system set work_mem = '10MB'", createPhysicalSlot, "checkpoint")
	m.asServer(second, "yes '#' | head -n 10000 >>postgresql.conf")
	noError(t, os.Remove(large))
	sealed, _ := filepath.Glob(filepath.Join(m.node().Data(), "kept", "*")) // the pattern is valid
	if len(sealed) == 0 || !strings.HasPrefix(textOfFile(t, sealed[0]), "sealed:") {
		t.Errorf("the node's chunks are not sealed: %v", sealed)
	}
}

const (
	createCDCSlot = "select pg_create_logical_replication_slot('cdc', 'test_decoding')"
	countDecoded  = "select count(*) from pg_logical_slot_get_changes('cdc', null, null) where data like 'table public.log: INSERT%'"
)

func TestLogicalSlotLagsThroughFailovers_Slow(t *testing.T) {
	t.Parallel()
	m := newManaged(t, 3)
	holder := m.newAgent()
	holder.Options = append(holder.Options, forAllClients...)
	m.createOn(holder)
	unfit := m.newAgent()
	m.must("create table log (i int)", createCDCSlot, createPhysicalSlot)
	noError(t, unfit.Start())
	wantText(t, diagnosed(t, m.node(), "failover", "could not take over").Cause, "requires wal_level = logical")
	noError(t, unfit.Stop())

	const rounds, rows = 3, 20000
	for round := range rounds {
		m.must(fmt.Sprintf("insert into log select generate_series(1, %d)", rows), fmt.Sprintf("alter table log add c%d int", round),
			"vacuum full pg_attribute", "vacuum full pg_class", "vacuum", "checkpoint")
		m.crash(holder)
	}
	m.node().Must(t, "cert", "rotate-ca")
	m.makeToken()
	m.crash(holder)
	want(t, m.url(), userSlots, "cdc replica")
	want(t, m.url(), countDecoded, fmt.Sprint(rounds*rows))
	want(t, m.url(), "select (count(*) <= 2)::text from pg_ls_waldir() where name !~ 'history'", "true")

	m.must("select pg_create_restore_point('earlier')", "insert into log values (0)")
	output(t, m.node(), "history", "fail-over", "--name", "earlier")
	m.awaitValue(userSlots, "replica")
	m.crash(holder)
	wantText(t, m.acknowledge("dropped these replication slots"), "cdc")
}

// No mount runs meanwhile that could send them again.
func TestNewNodeGetsTheKeptFiles_Slow(t *testing.T) {
	t.Parallel()
	m := newManaged(t, 1)
	first := m.create()
	m.asServer(first, makeKey+"\n"+makeFiles)
	files := m.asServer(first, listFiles)
	noError(t, first.Stop())

	old := m.nodes[0]
	added := newNode(t, append(m.args, "--node", "node2", "--join", old.Address())...)
	eventually(t, "the new node has the chunks", func() (bool, string) {
		chunks, _ := filepath.Glob(filepath.Join(added.Data(), "kept", "*")) // the pattern is valid
		return len(chunks) >= 4, fmt.Sprint(chunks)                          // three of them for the configuration
	})
	noError(t, os.RemoveAll(filepath.Join(old.Data(), "kept")))
	second := m.newAgent()
	noError(t, second.Start())
	m.awaitHolder(second)
	if got := m.asServer(second, listFiles); got != files {
		t.Errorf("the successor has:\n%s\nits predecessor had:\n%s", got, files)
	}
}

func TestInvalidConfigurationStopsNoDatabase_Slow(t *testing.T) {
	t.Parallel()
	m := newManaged(t, 1)
	c := m.create()
	m.asServer(c, makeFiles)
	m.must("select pg_reload_conf()")
	eventually(t, "the settings are in force", func() (bool, string) {
		return strings.Contains(textOfFile(t, filepath.Join(dataOf(c), "everpage.in-force")), "memory.conf"), ""
	})
	m.asServer(c, `echo "work_mem = '11MB'" >conf.d/memory.conf; echo "work_mem = 64 MB" >conf.d/typo.conf`)
	m.crash(c)
	want(t, m.url(), "show work_mem", "9MB")
	wantText(t, m.asServer(c, "cat conf.d/typo.conf.rejected"), "64 MB")
	wantText(t, m.acknowledge("rejected the settings"), "syntax error", "typo.conf")

	overSocket := fmt.Sprintf("%s/psql -h %s -p %s -XAtc 'select pg_reload_conf()'", m.bin, c.Sockets, strings.Split(c.Address, ":")[1])
	for message, edit := range map[string]struct{ spoil, repair string }{
		"invalid authentication method": {"echo 'host all all all sometimes' >>pg_hba.conf", "sed -i /sometimes/d pg_hba.conf"},
		"server.crt":                    {"rm server.crt server.key", makeKey},
	} {
		m.asServer(c, edit.spoil)
		directory := m.awaitHolder(c)
		m.killProcess(c, "checkpointer")
		m.awaitView("a successor is followed", func(v *pb.PrimaryView) bool { return v.Followed != "" && v.Followed != directory })
		wantText(t, diagnosed(t, m.node(), "kept files", "admits only its local socket").Cause, message)
		eventually(t, "the server rejects other machines", func() (bool, string) {
			_, err := pgtest.Query(withPatience(t), m.url(), "select 1")
			return err != nil && strings.Contains(err.Error(), "no pg_hba.conf entry"), fmt.Sprint(err)
		})
		m.asServer(c, edit.repair+"\n"+overSocket)
		m.awaitHolder(c)
	}
	want(t, m.url(), "show ssl", "on")
	shows(t, m.node(), 1, "doctor", "^ok +kept files")
}

func TestSpareNamesWhatItLacks_Slow(t *testing.T) {
	t.Parallel()
	m := newManaged(t, 1)
	holder := m.create()
	m.addSpare()
	outside := sharedDirectory(t)
	m.asServer(holder, makeKey+"; touch "+filepath.Join(outside, "site.conf")+"; mv server.key "+outside)
	m.asServer(holder, fmt.Sprintf(`printf "%%s\n" "include '%[1]s/site.conf'" "ssl = on" "ssl_key_file = '%[1]s/server.key'" >>postgresql.conf`, outside))
	m.must("select pg_reload_conf()")
	eventually(t, "the settings are in force", func() (bool, string) {
		info, err := os.Stat(filepath.Join(dataOf(holder), "everpage.in-force"))
		edited, _ := os.Stat(filepath.Join(dataOf(holder), "postgresql.conf"))
		return err == nil && info.ModTime().After(edited.ModTime()), fmt.Sprint(err)
	})
	for _, name := range []string{"site.conf", "server.key"} {
		file := filepath.Join(outside, name)
		noError(t, os.Rename(file, file+".away"))
		m.asServer(holder, "echo '#' >>pg_hba.conf")
		m.awaitView("the spare lacks "+name, func(v *pb.PrimaryView) bool { return len(v.Spares) == 1 && strings.Contains(v.Spares[0].Problem, name) })
		noError(t, os.Rename(file+".away", file))
	}
	m.must("alter system set shared_preload_libraries = 'pg_stat_statements,pg_prewarm'") // which is one name
	m.awaitView("the spare lacks it", func(v *pb.PrimaryView) bool {
		return len(v.Spares) == 1 && strings.Contains(v.Spares[0].Problem, "pg_prewarm")
	})
	m.must("alter system reset shared_preload_libraries")
	m.awaitView("the spare is ready", func(v *pb.PrimaryView) bool { return len(v.Spares) == 1 && v.Spares[0].Problem == "" })
}

func TestUnloggedRowsOutlastACleanShutdown_Slow(t *testing.T) {
	t.Parallel()
	m := newManaged(t, 1)
	first := m.create()
	second := m.addSpare()
	const (
		fill  = "insert into staged select i, point(i, i) from generate_series(1, 20000) i"
		count = "select count(*) from staged where p <@ box '0,0,100,100'"
	)
	m.must("create unlogged table staged (i int, p point)", "create index on staged using gist (p)", fill, "vacuum analyze staged")
	noError(t, first.Stop())
	m.awaitHolder(second)
	m.must(fill)
	want(t, m.url(), count, "200")
	m.crash(second)
	want(t, m.url(), "select count(*) from staged", "0")

	m.must("create unlogged table large with (fillfactor = 10) as select repeat('x', 500) from generate_series(1, 17000)")
	m.must("checkpoint")
	m.startSpare(first)
	shows(t, m.node(), 1, "doctor", "would empty the unlogged tables")
	refused(t, m.node(), 1, []string{"--discard-unlogged"}, "history", "fail-over")
	noError(t, second.Stop())
	m.awaitLog(first, "the spares wait")
	noError(t, second.Start())
	m.awaitHolder(second)
	want(t, m.url(), "select count(*) from large", "17000")
	output(t, m.node(), "history", "fail-over", "--discard-unlogged")
	m.awaitValue("select count(*) from large", "0")
}

func TestKeptFilesAfterTheLossOfEverything_Slow(t *testing.T) {
	t.Parallel()
	for _, hasKey := range []bool{true, false} {
		t.Run(fmt.Sprint("key=", hasKey), func(t *testing.T) {
			t.Parallel()
			m := managedWithoutNodes(t)
			if hasKey {
				keys := filepath.Join(t.TempDir(), "keys")
				noError(t, store.AddKey(keys, "first"))
				m.args = append(m.args, "--store-key-file", keys)
			}
			m.nodes = []*nodetest.Node{newNode(t, m.args...)}
			m.useMajor(15)
			m.makeToken()
			lost := m.create()
			m.asServer(lost, makeKey+"\n"+makeFiles)
			m.must(createPhysicalSlot, "select pg_reload_conf()")
			files := m.asServer(lost, listFiles)
			m.awaitCaptured("conf.d/memory.conf")
			m.node().Must(t, "backup", "now")
			noError(t, lost.KillMachine())
			m.killNodes()
			m.recoverNode()

			successor := m.addSpare()
			output(t, m.node(), "history", "resume")
			m.awaitLog(successor, "fail-over --force")
			output(t, m.node(), "history", "fail-over", "--force")
			m.awaitValue("show work_mem", "9MB")
			wantText(t, m.acknowledge("dropped these replication slots"), "replica")
			if !hasKey {
				wantText(t, m.acknowledge("the object store has no key"), "own/blob", "server.key")
			} else if got := m.asServer(successor, listFiles); got != files {
				t.Errorf("the successor has:\n%s\nits predecessor had:\n%s", got, files)
			}
		})
	}
}

// awaitCaptured waits until restores would get a configuration file.
func (m *managed) awaitCaptured(name string) {
	m.t.Helper()
	client, err := m.node().Client()
	noError(m.t, err)
	defer client.Close()
	eventually(m.t, "the nodes have captured "+name, func() (bool, string) {
		m.must("select lo_create(0)") // a capture applies to later positions
		state, err := client.State(withPatience(m.t), pageapi.Position{})
		isIt := func(f datadir.ConfigFile) bool { return f.Path == name }
		return err == nil && slices.ContainsFunc(state.Cluster.Files, isIt), fmt.Sprint(err)
	})
}

// Archive recovery restores the segment of a switch only from the new timeline, although a transaction was prepared in it on the old.
func TestArchiveRecoversAPreparedTransactionAcrossAFailover_Slow(t *testing.T) {
	t.Parallel()
	for _, major := range []int{15, 18} {
		m := newManaged(t, 1)
		m.useMajor(major)
		c := m.create()
		archive := sharedDirectory(t)
		m.restartWith(c, "max_prepared_transactions = 2", "archive_mode = on", "archive_command = 'cp %p "+archive+"/%f'")
		dir := filepath.Join(sharedDirectory(t), "backup")
		m.must("checkpoint", "checkpoint") // only the first one logs that page images are on
		m.awaitReadable()
		m.node().Must(t, "restore", dir, "--standby", "--quiet")
		noError(t, os.Rename(filepath.Join(dir, "standby.signal"), filepath.Join(dir, "recovery.signal")))

		m.must("select pg_switch_wal()", "begin", "insert into acks values (1)", "prepare transaction 'across'")
		directory := m.awaitHolder(c)
		m.killProcess(c, "checkpointer")
		m.awaitOtherDirectory(directory)
		m.must("commit prepared 'across'")
		last := mustQuery(t, m.url(), "select pg_walfile_name(pg_switch_wal())")
		m.awaitValue("select last_archived_wal >= '"+last+"' from pg_stat_archiver", "t")

		trustLoopback(t, dir)
		restored := openServer(t, dir, pgtest.Config{Major: major, Dir: dir + ".server", Settings: map[string]string{
			"restore_command": "cp " + archive + "/%f %p", "max_prepared_transactions": "2", "archive_mode": "off",
		}})
		noError(t, restored.WaitTrue(withPatience(t), "select not pg_is_in_recovery()"))
		want(t, restored.URI("postgres"), "select count(*) from acks", "1")
	}
}
