//go:build long

package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"everpage/deploy/test/pgtest"
	"everpage/deploy/test/s3test"
)

// backupTool keeps backups and WAL in the directory "repo" of a fixture. Its configuration, locks and logs are in the
// fixture's directory, too.
type backupTool interface {
	// archiveCommand is the primary's archive_command.
	archiveCommand(f *backupFixture) string
	// configure creates the repository for a running primary.
	configure(f *backupFixture)
	// backUp takes the backup that is to be imported.
	backUp(f *backupFixture)
	// prepareImport completes the repository, and returns the guide's import command.
	prepareImport(f *backupFixture) string
}

// guide returns the line of the guide that contains a text, with example values replaced.
func (f *backupFixture) guide(text string, replacements ...string) string {
	for path, heading := range map[string]string{"docs/backup.md": "## Import an existing backup", "docs/reference/store.md": "## Imports"} {
		_, section, _ := strings.Cut(textOfFile(f.T, "../../../"+path), heading)
		for line := range strings.Lines(section) {
			if command, ok := strings.CutPrefix(line, "node1# "); ok && strings.Contains(command, text) {
				return strings.NewReplacer(replacements...).Replace(strings.TrimSpace(command))
			}
		}
	}
	f.Fatalf("the manual's sections on imports have no command with %q", text)
	return ""
}

// asPostgres runs a program under the servers' account.
func (f *backupFixture) asPostgres(format string, args ...any) {
	f.mustShell("cd / && runuser -u postgres -- " + fmt.Sprintf(format, args...))
}

type pgBackRestTool struct{}

func (pgBackRestTool) program(f *backupFixture) string {
	return "pgbackrest --stanza=main --config=" + f.path("pgbackrest.conf")
}

func (p pgBackRestTool) archiveCommand(f *backupFixture) string {
	return p.program(f) + ` --pg1-path="$PWD" archive-push %p`
}

func (pgBackRestTool) writeConfig(f *backupFixture, servers ...*pgtest.Server) {
	config := fmt.Sprintf(`[global]
repo1-path=%[1]s/repo
lock-path=%[1]s/lock
log-path=%[1]s
spool-path=%[1]s/spool
repo1-retention-full=2
repo1-bundle=y
compress-type=lz4
start-fast=y
[main]
`, f.home)
	for i, s := range servers {
		config += fmt.Sprintf("pg%d-path=%s\npg%[1]d-port=%[3]d\npg%[1]d-socket-path=%[4]s\n", i+1, s.DataDir(), s.Port(), s.SocketDir())
	}
	noError(f.T, os.WriteFile(f.path("new.conf"), []byte(config), 0o644))
	noError(f.T, os.Rename(f.path("new.conf"), f.path("pgbackrest.conf"))) // the archiver may be reading it
}

func (p pgBackRestTool) configure(f *backupFixture) {
	p.writeConfig(f, f.primary)
	f.asPostgres("%s stanza-create", p.program(f))
}

func (p pgBackRestTool) backUp(f *backupFixture) {
	backup := p.program(f) + " backup"
	if f.fromStandby {
		p.writeConfig(f, f.primary, f.standby)
		backup += " --backup-standby"
	}
	f.asPostgres("%s --type=full", backup)
	if f.incremental {
		f.workBeforeBackup()
		f.asPostgres("%s --type=incr", backup)
	}
	// pgBackRest records when a backup ended in whole seconds.
	f.backupEnd = f.value("select date_trunc('second', now()) + '1 s'")
	noError(f.T, f.primary.WaitTrue(f.Context(), "select now() > '"+f.backupEnd+"'"))
}

func (p pgBackRestTool) prepareImport(f *backupFixture) string {
	return f.guide("--pgbackrest", "yesterday 14:00", f.backupEnd) + " --pgbackrest-config " + f.path("pgbackrest.conf")
}

// barmanTool has Barman run under an account with a backup_method.
type barmanTool struct{ account, method string }

func (barmanTool) program(f *backupFixture) string { return "barman -c " + f.path("barman.conf") }

func (barmanTool) archiveCommand(f *backupFixture) string {
	return fmt.Sprintf("install -m 644 %%p %[1]s/%%f.tmp && mv %[1]s/%%f.tmp %[1]s/%%f", f.path("incoming"))
}

func (b barmanTool) configure(f *backupFixture) {
	noError(f.T, os.WriteFile(f.path("barman.conf"), fmt.Appendf(nil, `[barman]
barman_user = %[2]s
barman_home = %[1]s/repo
barman_lock_directory = %[1]s/lock
log_file = %[1]s/lock/barman.log
[main]
description = main
conninfo = %[4]s
path_prefix = %[5]s
backup_method = %[3]s
backup_options = concurrent_backup
immediate_checkpoint = true
archiver = on
incoming_wals_directory = %[1]s/incoming
compression = gzip
`, f.home, b.account, b.method, f.primary.ConnString("postgres"), f.bin), 0o644))
	f.mustShell(fmt.Sprintf("cd %s; install -d -o %s -m 700 repo lock; install -d -o %[2]s -g postgres -m 770 incoming", f.home, b.account))
}

func (b barmanTool) backUp(f *backupFixture) {
	f.switchWAL() // Barman refuses a server of which it has no WAL
	backup := fmt.Sprintf("cd /; %[1]s archive-wal main; %[1]s backup main --wait", b.program(f))
	if f.mustShell(backup); f.incremental {
		f.workBeforeBackup()
		f.mustShell(backup + " --reuse-backup link")
	}
}

func (b barmanTool) prepareImport(f *backupFixture) string {
	f.mustShell("cd /; " + b.program(f) + " archive-wal main")
	id := strings.Fields(f.mustShell(b.program(f) + " list-backups main --minimal"))[0]
	return f.guide("import /var/lib/barman", "/var/lib/barman", f.path("repo"), "20260301T020000", id, "barman ", b.program(f)+" ")
}

// barmanCloudTool is barman-cloud with an S3 server, whose objects are also files.
type barmanCloudTool struct {
	compression string
	remote      bool // WAL is fetched from the server
	s3          *s3test.Server
}

const barmanCloudServer = "s3://backups/prod main"

// command returns the start of a command line for one of the programs, without its destination.
func (b *barmanCloudTool) command(name string) string {
	return fmt.Sprintf("env %s barman-cloud-%s --endpoint-url %s", strings.Join(b.s3.Env(), " "), name, b.s3.Endpoint())
}

func (b *barmanCloudTool) archiveCommand(f *backupFixture) string {
	b.s3 = s3test.New(f.T, f.path("repo"))
	noError(f.T, b.s3.Bucket("backups"))
	return b.command("wal-archive") + " --gzip " + barmanCloudServer + " %p"
}

func (*barmanCloudTool) configure(*backupFixture) {}

// backUp splits the data into several archives.
func (b *barmanCloudTool) backUp(f *backupFixture) {
	f.asPostgres("%s %s --immediate-checkpoint --max-archive-size 2MB -h 127.0.0.1 -p %d -U postgres %s",
		b.command("backup"), b.compression, f.primary.Port(), barmanCloudServer)
}

func (b *barmanCloudTool) prepareImport(f *backupFixture) string {
	files := b.s3.Path("backups", "prod/main")
	backups, err := filepath.Glob(files + "/base/*/data_0001.tar.*")
	if err != nil || len(backups) != 1 {
		f.Fatalf("want one split backup, got %q: %v", backups, err)
	}
	id := filepath.Base(filepath.Dir(backups[0]))
	if b.remote {
		return f.guide("barman-cloud-wal-restore", "/var/tmp/main", files, "20260301T020000", id, "barman-cloud-wal-restore", b.command("wal-restore"))
	}
	return f.guide("gunzip", "/var/tmp/main", files, "20260301T020000", id)
}

// basebackupTool is pg_basebackup, with cp for the archive.
type basebackupTool struct{ tar bool }

func (basebackupTool) archiveCommand(f *backupFixture) string {
	return "cp -n --sparse=always %p " + f.path("repo/wal/%f")
}

func (basebackupTool) configure(f *backupFixture) { f.asPostgres("mkdir -p %s", f.path("repo/wal")) }

func (b basebackupTool) backUp(f *backupFixture) {
	from, program := f.primary, filepath.Join(f.bin, "pg_basebackup")
	if f.pgDump == "" { // this build has no client programs
		noError(f.T, from.Basebackup(f.Context(), f.path("repo/base")))
		return
	}
	if f.fromStandby {
		from = f.standby
	}
	take := func(name, flags string) {
		if b.tar {
			flags += " -Ft -Z1"
		} else if f.tablespaces {
			location := from.MustSQL(f, "postgres", "select pg_tablespace_location(max(oid)) from pg_tablespace")[0][0]
			flags += fmt.Sprintf(" -T %s=%s.space", location, f.path(name))
		}
		// -R leaves a primary_conninfo in the backup, which the import must not use.
		f.asPostgres("%s -d '%s' -D %s -R -c fast --no-sync %s", program, from.URI("postgres"), f.path(name), flags)
	}
	take("repo/base", "")
	if f.incremental {
		f.workBeforeBackup()
		take("repo/incremental", "-X none -i "+f.path("repo/base/backup_manifest"))
		f.mustShell(f.bin + "/" + f.guide("pg_combinebackup", "/backups", f.path("repo"), "/var/tmp", f.path("repo")) + " --no-sync")
	}
}

func (basebackupTool) prepareImport(f *backupFixture) string {
	base := f.path("repo/base")
	if f.incremental {
		base = f.path("repo/combined")
	}
	return f.guide("import /backups", "/backups/base", base, "/backups", f.path("repo"))
}
