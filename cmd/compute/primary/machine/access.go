package machine

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"everpage/cmd/compute/postmaster"
	"everpage/cmd/internal/keptfiles"
	"everpage/pageapi/datadir"
)

// This file starts a server whose access rules or TLS keys are invalid. Earlier ones might admit whom the administrator has barred, so
// it admits only its local socket, over which they can be corrected.

const (
	probeDir      = "probe"
	restrictedHBA = "restricted_hba.conf"

	// probePassed is logged once a postmaster has loaded its keys and rules, and finds no database.
	probePassed = "due to startup process failure"
)

// probeAccess returns PostgreSQL's message if a postmaster cannot load the keys or the rules. No option checks just those, so it
// starts one on a copy of the configuration, which listens nowhere and has no data.
func (l *launch) probeAccess(more ...string) (message string, err error) {
	scratch := l.path(probeDir)
	defer func() { err = errors.Join(err, os.RemoveAll(scratch)) }()
	if err := l.copyConfiguration(scratch); err != nil {
		return "", err
	}
	arguments := slices.Concat(l.arguments, more, []string{"-D", scratch})
	for _, setting := range []string{
		"data_directory=" + scratch, "external_pid_file=" + filepath.Join(scratch, "pid"), "listen_addresses=", "unix_socket_directories=@everpage-" + rand.Text(),
		"shared_buffers=1MB", "huge_pages=off", "shared_preload_libraries=",
		"lc_messages=C", "logging_collector=off", "log_destination=stderr", "log_min_messages=log", "log_line_prefix=",
	} {
		arguments = append(arguments, "-c", setting)
	}
	var output bytes.Buffer
	cmd := l.command(l.bin, "postgres", arguments...)
	cmd.Stderr = &output
	p, err := postmaster.Start(cmd)
	if err != nil {
		return "", err
	}
	<-p.Exited()
	if strings.Contains(output.String(), probePassed) {
		return "", nil
	}
	return strings.ReplaceAll(oneLine(output.String()), scratch, l.path(currentLink)), nil
}

// copyConfiguration makes a directory with the files that a postmaster reads.
func (l *launch) copyConfiguration(to string) error {
	var files []keptfiles.File
	err := l.inDirectory(l.dir, func(root *os.Root) error {
		contents, err := keptfiles.Layout{}.WithLogsOf(keptfiles.FS(root), l.path(currentLink)).Read(keptfiles.FS(root), keptfiles.Configuration, l.Account.UID)
		if err != nil {
			return err
		}
		files = contents.Files
		for _, name := range []string{"base", "global", "pg_dynshmem", "pg_notify", "pg_stat_tmp", "pg_tblspc"} {
			files = append(files, keptfiles.File{Path: name, Mode: fs.ModeDir | 0o700})
		}
		for _, name := range []string{"PG_VERSION", datadir.ControlPath} {
			content, err := root.ReadFile(name)
			if err != nil {
				return err
			}
			files = append(files, keptfiles.File{Path: name, Mode: 0o600, Content: content})
		}
		return nil
	})
	if err != nil {
		return err
	}
	return l.makeDirectory(to, files)
}

// makeDirectory replaces a scratch directory by one of the server's account, with some files.
func (m *Machine) makeDirectory(dir string, files []keptfiles.File) error {
	if err := os.RemoveAll(dir); err != nil {
		return err
	}
	if err := os.Mkdir(dir, 0o700); err != nil {
		return err
	}
	if owner := m.Account.Owner(); owner != nil {
		if err := os.Chown(dir, owner.UID, owner.GID); err != nil {
			return err
		}
	}
	return m.inDirectory(dir, func(root *os.Root) error { return writeFiles(root, files) })
}

// restriction returns the further arguments of a server that admits only its local socket.
func (l *launch) restriction() ([]string, error) {
	rules := "local all all peer\n"
	if l.Account.Name != "postgres" {
		rules = accountHBA + rules
	}
	if err := os.WriteFile(l.path(restrictedHBA), []byte(rules), 0o644); err != nil {
		return nil, err
	}
	err := os.Chmod(l.path(restrictedHBA), 0o644) // whatever the umask
	return []string{"-c", "hba_file=" + l.path(restrictedHBA), "-c", "ssl=off"}, err
}

// startRestricted returns a postmaster that has failed, unless that was for its access rules or keys.
func (l *launch) startRestricted(ctx context.Context, failed *postmaster.Child) (*postmaster.Child, error) {
	message, err := l.probeAccess()
	if err != nil || message == "" {
		return failed, err
	}
	more, err := l.restriction()
	if err != nil {
		return nil, err
	}
	if other, err := l.probeAccess(more...); err != nil || other != "" {
		return failed, err
	}
	text := fmt.Sprintf("the server admits only its local socket, because its access rules or TLS keys are invalid: %s. "+
		`Correct them, and run "SELECT pg_reload_conf()" there; the server then starts again`, message)
	if err := l.inDirectory(l.dir, func(root *os.Root) error { return l.post(root, notice{noticeAccess, text}) }); err != nil {
		return nil, err
	}
	p, _, err := l.startPostmaster(ctx, more)
	return p, err
}

// endRestriction shuts a restricted server down if its rules and keys are valid now.
func (s *server) endRestriction() {
	message, err := s.probeAccess()
	if err != nil || message != "" {
		s.Log.Warn("the server still admits only its local socket", "reason", cmp.Or(message, fmt.Sprint(err)))
		return
	}
	s.Log.Info("the access rules and keys are valid again; shutting the server down to apply them")
	s.ShutDown()
}

// noteErrors follows a reload. A running server ignores invalid files, so a notice says what its successor would make of them, until
// they are corrected. rejection is that of the settings, if any.
func (s *server) noteErrors(rejection error) error {
	var text string
	if _, isRejected := errors.AsType[rejectedError](rejection); isRejected {
		text = fmt.Sprintf("the settings are invalid, so the next start would use those that were last in force: %v", rejection)
	} else if s.access == asConfigured {
		message, err := s.probeAccess()
		if err != nil {
			return err
		}
		if message != "" {
			text = "the access rules or TLS keys are invalid, so after the next start the server would admit only its local socket: " + message
		}
	}
	return s.inDirectory(s.dir, func(root *os.Root) error {
		if text == "" {
			return removeFile(root, keptfiles.NoticePath(keptfiles.NoticeReload))
		}
		return replaceFile(root, keptfiles.NoticePath(keptfiles.NoticeReload), []byte(text+"\n"))
	})
}
