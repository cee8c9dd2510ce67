package manual

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
)

const productionPage = "docs/production.md"

var firstNodeSections = []string{"start-a-node", "prepare-the-primary", "describe-the-installation", "check-the-result"}

func TestProductionTakesFewCommands(t *testing.T) {
	chain := regexp.MustCompile("[;|&`]|\\$\\(")
	first, further := 0, 0
	for _, b := range readPage(t, productionPage).blocks {
		commands, err := b.commands()
		if err != nil {
			t.Fatal(err)
		}
		for _, c := range commands {
			if chain.MatchString(c.text) {
				t.Errorf("line %d has several commands in one", c.line)
			}
		}
		switch {
		case slices.Contains(firstNodeSections, b.anchor):
			first += len(commands)
		case b.anchor == "add-a-node":
			further += len(commands)
		default:
			t.Errorf("TestProduction_Slow does not run the block in line %d", b.line)
		}
	}
	if first > 10 || further > 4 {
		t.Errorf("the first node takes %d commands and a further one %d, want at most 10 and 4", first, further)
	}
}

func TestProduction_Slow(t *testing.T) {
	bin := machinePrograms(t)
	t.Parallel()
	r := newReader(t, bin, "db", "node1", "node2")
	r.noDoctor = true
	r.startObjectStore()
	r.follow(productionPage, firstNodeSections...)
	r.awaitFlawlessDoctor()
	r.awaitOutput("everpage retention show", "7d")
	r.must("node1#", "everpage branch create dev; everpage branch exec dev -- psql -c 'SELECT 1'")
	r.awaitOutput("everpage console --link", "127.0.0.1:8430")

	r.must("node2#", "rm -r /etc/everpage/*") // the package is not installed yet
	r.follow(productionPage, "add-a-node")
	r.awaitOutput("everpage node list", "node2")
	r.awaitFlawlessDoctor()
}

// The attach settings wait for the primary, and never overrule what has happened since.
func TestAttachSettings_Slow(t *testing.T) {
	bin := machinePrograms(t)
	t.Parallel()
	r := newReader(t, bin, "db", "node1")
	r.must("node1#", `install -d -o everpage /srv/store
echo secret >/etc/everpage/node-secrets/password
cat >>/etc/everpage/everpage.yaml <<'END'
attach-primary: host=db.example user=replicator dbname=postgres
attach-password-file: /etc/everpage/node-secrets/password
attach-retention: 7d
store: file:///srv/store
END
systemctl start everpage`)
	r.awaitOutput("everpage doctor", "could not be applied yet: attach-primary")
	r.awaitOutput("everpage retention show", "7d")
	r.must("node1#", "everpage retention set 14d")
	r.must("node1#", "kill -KILL $(cat /run/everpage.pid); systemctl restart everpage")
	r.preparePrimary()
	r.awaitOutput("everpage status", "streaming")
	r.awaitOutput("everpage doctor", "the setting is 7d, but the retention is 14d")
	r.awaitOutput("everpage backup now && echo finished", "finished")

	r.must("node1#", "everpage retention set 30d; everpage detach; systemctl restart everpage")
	out := r.awaitOutput("everpage doctor", "the setting is 7d, but the retention is 30d")
	remedies := regexp.MustCompile(`to apply it, run: (.*)`).FindAllStringSubmatch(out, -1)
	if len(remedies) != 2 || !strings.Contains(out, "but no primary is attached") {
		t.Fatalf("doctor does not report both differences:\n%s", out)
	}
	for _, remedy := range remedies {
		r.must("node1#", remedy[1])
	}
	r.awaitOutput("everpage doctor 2>&1 | grep -c 'a setting differs'", "0")

	// On a new disk, the node must leave the slots to a recovery.
	r.must("node1#", "systemctl stop everpage; find /var/lib/everpage -mindepth 1 -delete; systemctl start everpage")
	r.awaitOutput("everpage doctor | grep -A2 'could not be applied yet: attach-primary'", "--recover")
	r.awaitOutput("everpage status | grep -A2 detached", "attach-primary is not applied yet")

	// Without an object store, only the slots show that there is another history.
	r.must("node1#", `systemctl stop everpage
find /var/lib/everpage -mindepth 1 -delete
sed -i /^store:/d /etc/everpage/everpage.yaml
systemctl start everpage`)
	out = r.awaitOutput("everpage doctor", "already has the replication slot")
	r.must("node1#", regexp.MustCompile(`If it is lost, run: (.*)`).FindStringSubmatch(out)[1])
	r.awaitOutput("everpage status", "streaming")
}

func TestPartsHaveTheVariablesOfTheNode_Slow(t *testing.T) {
	bin := machinePrograms(t)
	t.Parallel()
	r := newReader(t, bin, "db", "node1")
	r.must("node1#", "echo EVERPAGE_CONSOLE_LISTEN=127.0.0.1:8431 >>/etc/default/everpage; systemctl start everpage")
	r.awaitOutput("everpage console --link", "127.0.0.1:8431")
}

// awaitOutput repeats a command on node1 until it prints a text, whatever its exit code.
func (r *reader) awaitOutput(script, want string) (out string) {
	r.t.Helper()
	err := eventually(r.t.Context(), func() error {
		out, _ = r.run("node1#", script)
		if !strings.Contains(out, want) {
			return fmt.Errorf("%s does not print %q:\n%s", script, want, out)
		}
		return nil
	})
	if err != nil {
		r.t.Fatal(err)
	}
	return out
}

// awaitFlawlessDoctor waits until doctor has no fault, no warning and no check that it could not perform.
func (r *reader) awaitFlawlessDoctor() {
	r.t.Helper()
	err := eventually(r.t.Context(), func() error {
		out, err := r.run("node1#", "everpage doctor")
		for line := range strings.Lines(out) {
			if !strings.HasPrefix(line, "ok ") {
				return fmt.Errorf("doctor prints more than ok:\n%s", out)
			}
		}
		return err
	})
	if err != nil {
		r.t.Fatal(err)
	}
}
