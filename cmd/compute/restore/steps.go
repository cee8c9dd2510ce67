package restore

import (
	"context"
	"fmt"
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

// Step is one thing to do.
type Step struct {
	Text    string `json:"text"`
	Command string `json:"command,omitempty"`

	Routine bool `json:"-"` // whoever moves a mounted primary knows it
}

// steps lists, in their order, what it takes to put a restored directory into service.
func (r *Restore) steps(ctx context.Context, v *Result, tree *datadir.Tree, o owner) (steps []Step) {
	switch {
	case v.TakeOver != nil:
		steps = append(steps, v.TakeOver.stopStep())
	case r.InPlace && !r.Replace:
		steps = append(steps, Step{Text: "make sure that the old primary is stopped, and stays down"})
	}
	for _, text := range tree.Required {
		steps = append(steps, Step{Text: text})
	}
	if belongsToRoot(o) && r.ComposeService == "" { // the image's entrypoint changes the owner
		steps = append(steps, Step{Text: "give the files to postgres, because PostgreSQL does not run as root", Command: chownCommand(tree, v.Dir)})
	}
	steps = append(steps, r.startStep(ctx, v, o))
	if v.SortOrder != nil && len(v.SortOrder.Steps) > 0 {
		steps = append(steps, Step{Text: "before clients connect, rebuild the indexes that the warning below lists"})
	}
	advertised := v.TakeOver != nil && v.TakeOver.Address != ""
	if r.InPlace && !r.Replace && v.Salvage == nil && !advertised {
		const text = "if the server has another address than the old primary, tell the nodes"
		steps = append(steps, Step{Text: text, Command: r.Hint("everpage attach CONNINFO")})
	}
	if r.Mount {
		text := fmt.Sprintf("never change %s, which has the data; after a reboot, %s mounts it again, and so does",
			clone.OverlayOf(v.Dir), r.SupervisorService)
		steps = append(steps, Step{Text: text, Command: r.commandFor(v.Dir) + " --remount", Routine: true})
	}
	return steps
}

// startStep has a command that starts the server if the account that ran the restore enters it.
func (r *Restore) startStep(ctx context.Context, v *Result, o owner) Step {
	step := Step{Text: "start the server"}
	if r.ComposeService != "" {
		step.Command = "docker compose up --wait " + hint.Quote(r.ComposeService)
		return step
	}
	if r.Mount && !fusefs.AdmitsRoot() {
		step.Text = fmt.Sprintf("start the server as %s (root cannot enter this mount, so its pg_ctlcluster and systemctl fail)", accountName(os.Geteuid()))
	}
	if r.InPlace || r.Standby {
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
