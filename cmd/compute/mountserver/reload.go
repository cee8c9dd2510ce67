package mountserver

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"syscall"
	"time"

	"everpage/cmd/compute/postmaster"
	"everpage/cmd/internal/keptfiles"
	"everpage/wal/process"
)

// This file follows the reloads of a server of "everpage primary", so that none allows a base backup while page images are off.

// protectCopies turns page images on once the access rules may admit a standby. The reload that applies those also reads that.
func (k *keeper) protectCopies() error {
	files := keptfiles.FS(k.files)
	if !k.isLive.Load() || !keptfiles.HasImagesOff(files) || !keptfiles.MayAdmitStandbys(files, k.dataDirectory()) {
		return nil
	}
	k.Log.Info("turning full_page_writes on with the next reload, because pg_hba.conf may admit a standby")
	k.imagesPending.Store(true)
	defer signal(k.due)
	defer k.mark(keptfiles.Configuration)
	return keptfiles.TurnImagesOn(k.files)
}

// Reading implements fusefs.Keeper.
func (k *keeper) Reading(p string, pid uint32) error {
	switch {
	case p == "postgresql.conf":
		if err := k.protectCopies(); err != nil { // the writer of a rule may not have closed its file
			return fmt.Errorf("could not turn full_page_writes on: %w", err)
		}
		if k.isPostmaster(pid) {
			_ = os.WriteFile(k.Mountpoint+reloadedSuffix, []byte("\n"), 0o600) // then earlier settings count as in force
		}
	case p != "pg_hba.conf" || !k.imagesPending.Load():
		return nil
	case k.isPostmaster(pid): // a reload goes on to the rules even if a mistake has kept it from applying any setting
		if err := k.checkSettings(pid); err != nil {
			k.Log.Warn("refusing base backups until the settings are reloaded without a mistake", "error", err)
			return nil
		}
		k.imagesPending.Store(false)
	case walSender.MatchString(process.Title(int(pid))): // it takes a base backup
		return errors.New("a copy needs full_page_writes, which the last reload may not have turned on: " +
			"correct the mistake in the settings that the server has logged, and reload again")
	}
	return nil
}

var walSender = regexp.MustCompile(`^postgres: (.*: )?walsender `)

func (k *keeper) isPostmaster(pid uint32) bool {
	return pid != 0 && postmaster.PIDFileIn(k.Overlay).Read().PID == int(pid)
}

const settingsTimeout = 10 * time.Second

// checkSettings has the postmaster's program read the configuration files.
func (k *keeper) checkSettings(pid uint32) error {
	program, err := os.Readlink(fmt.Sprintf("/proc/%d/exe", pid))
	if err != nil {
		return err
	}
	program = strings.TrimSuffix(program, " (deleted)") // by an upgrade
	ctx, cancel := context.WithTimeout(context.Background(), settingsTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, program, "-C", "full_page_writes", "-D", k.dataDirectory())
	cmd.Env = []string{}
	if os.Geteuid() == 0 {
		cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: uint32(k.Owner), Gid: uint32(k.Group)}}
	}
	return cmd.Run()
}

// LastReload returns when the server of a mount point has last read its settings again, or the zero time.
func LastReload(mountpoint string) time.Time {
	info, err := os.Stat(mountpoint + reloadedSuffix)
	if err != nil {
		return time.Time{}
	}
	return info.ModTime()
}
