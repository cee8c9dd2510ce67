package main

import (
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"everpage/cmd/compute/clone"
	"everpage/cmd/internal/hint"
	"everpage/pageapi/datadir"
	"everpage/pageapi/fusefs"
	"everpage/wal/pg"
)

// This file has what the user must do after a restore, which is printed before the warnings and the notes.

// restoreStep is one thing to do.
type restoreStep struct {
	Text    string `json:"text"`
	Command string `json:"command,omitempty"`

	routine bool // whoever moves a mounted primary knows it
}

// printMoveSteps is printRestoreSteps after a clean move, with a line for each step. The first one says that nothing is lost,
// and gets what was kept.
func printMoveSteps(w io.Writer, steps []restoreStep, kept string) {
	for i, step := range steps {
		switch {
		case step.routine:
		case i == 0 && kept != "":
			fmt.Fprintf(w, "%s; %s\n", step.Text, kept)
		case step.Command == "":
			fmt.Fprintln(w, step.Text)
		default:
			fmt.Fprintf(w, "%s: %s\n", step.Text, step.Command)
		}
	}
}

func printRestoreSteps(w io.Writer, steps []restoreStep) {
	fmt.Fprintln(w, "\nNext steps:")
	for i, step := range steps {
		if step.Command == "" {
			fmt.Fprintf(w, "  %d. %s\n", i+1, step.Text)
		} else {
			fmt.Fprintf(w, "  %d. %s:\n       %s\n", i+1, step.Text, step.Command)
		}
	}
	fmt.Fprintln(w)
}

// steps lists, in their order, what it takes to put a restored directory into service.
func (r *restore) steps(ctx context.Context, v *restored, tree *datadir.Tree, o owner) (steps []restoreStep) {
	switch {
	case v.TakeOver != nil:
		steps = append(steps, v.TakeOver.stopStep())
	case r.inPlace && !r.replace:
		steps = append(steps, restoreStep{Text: "make sure that the old primary is stopped, and stays down"})
	}
	for _, text := range tree.Required {
		steps = append(steps, restoreStep{Text: text})
	}
	if belongsToRoot(o) && r.composeService == "" { // the image's entrypoint changes the owner
		steps = append(steps, restoreStep{Text: "give the files to postgres, because PostgreSQL does not run as root", Command: chownCommand(tree, v.Dir)})
	}
	steps = append(steps, r.startStep(ctx, v, o))
	if v.SortOrder != nil && len(v.SortOrder.Steps) > 0 {
		steps = append(steps, restoreStep{Text: "before clients connect, rebuild the indexes that the warning below lists"})
	}
	advertised := v.TakeOver != nil && v.TakeOver.Address != ""
	if r.inPlace && !r.replace && v.Salvage == nil && !advertised {
		const text = "if the server has another address than the old primary, tell the nodes"
		steps = append(steps, restoreStep{Text: text, Command: r.g.hint("everpage attach CONNINFO")})
	}
	if r.mount {
		text := fmt.Sprintf("never change %s, which has the data; after a reboot, %s mounts it again, and so does",
			clone.OverlayOf(v.Dir), supervisorService(r.clones))
		steps = append(steps, restoreStep{Text: text, Command: r.commandFor(v.Dir) + " --remount", routine: true})
	}
	return steps
}

// startStep has a command that starts the server if the account that ran the restore enters it.
func (r *restore) startStep(ctx context.Context, v *restored, o owner) restoreStep {
	step := restoreStep{Text: "start the server"}
	if r.composeService != "" {
		step.Command = "docker compose up --wait " + hint.Quote(r.composeService)
		return step
	}
	if r.mount && !fusefs.AdmitsRoot() {
		step.Text = fmt.Sprintf("start the server as %s (root cannot enter this mount, so its pg_ctlcluster and systemctl fail)", accountName(os.Geteuid()))
	}
	if r.inPlace || r.standby {
		if name := debianCluster(debianClusters, v.Major, v.Dir); name != "" {
			step.Command = fmt.Sprintf("pg_ctlcluster %d %s start", v.Major, hint.Quote(name))
			return step
		}
	}

	step.Command = v.StartWith
	if bin, err := clone.FindServer(ctx, v.Major, ""); err == nil { // Debian and Red Hat have no pg_ctl in PATH
		step.Command = hint.Quote(bin) + "/" + step.Command
	}
	if os.Geteuid() != 0 {
		return step
	}
	account := "postgres"
	if o.Owner != nil {
		account = accountName(o.UID)
	}
	step.Text = "start the server as " + account
	if _, err := exec.LookPath("runuser"); err == nil {
		step.Command = "runuser -u " + hint.Quote(account) + " -- " + step.Command
	}
	return step
}

// debianClusters has a directory MAJOR/NAME for each server that pg_ctlcluster knows.
const debianClusters = "/etc/postgresql"

// debianCluster returns the name of the cluster that has a data directory, or "".
func debianCluster(root string, major pg.Major, dir string) string {
	files, _ := filepath.Glob(fmt.Sprintf("%s/%d/*/postgresql.conf", root, major)) // the pattern is valid
	for _, file := range files {
		content, err := os.ReadFile(file)
		if err != nil { // then this account cannot start it either
			continue
		}
		for line := range strings.Lines(string(content)) {
			name, value, _ := pg.ParseSetting(line)
			if name == "data_directory" && isSameDirectory(value, dir) {
				return filepath.Base(filepath.Dir(file))
			}
		}
	}
	return ""
}

func isSameDirectory(a, b string) bool {
	first, err := os.Stat(a)
	if err != nil {
		return false
	}
	second, err := os.Stat(b)
	return err == nil && os.SameFile(first, second)
}
