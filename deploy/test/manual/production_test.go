package manual

import (
	"fmt"
	"maps"
	"regexp"
	"strings"
	"testing"
)

const productionPage = "docs/production.md"

func TestProductionTakesFewCommands(t *testing.T) {
	chain := regexp.MustCompile("[;|&`]|\\$\\(")
	counts := map[string]int{}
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
		counts[b.anchor] += len(commands)
	}
	// These sections are all that TestProduction_Slow runs.
	unknown := maps.Clone(counts)
	for _, task := range []struct {
		sections []string
		limit    int
	}{
		{[]string{"start-a-node", "with-your-own-primary", "check-the-result"}, 10},
		{[]string{"add-a-node"}, 4},
		{[]string{"create-the-database"}, 9},
	} {
		total := 0
		for _, section := range task.sections {
			total += counts[section]
			delete(unknown, section)
		}
		if total > task.limit {
			t.Errorf("the sections %v take %d commands, want at most %d", task.sections, total, task.limit)
		}
	}
	for section := range unknown {
		t.Errorf("TestProduction_Slow does not run the section %s", section)
	}
}

func TestProduction_Slow(t *testing.T) {
	bin := machinePrograms(t)
	t.Parallel()
	t.Run("on-the-nodes", func(t *testing.T) {
		t.Parallel()
		r := newBareReader(t, bin, "db1", "db2", "node1", "node2", "node3")
		r.startFirstNode()
		r.addNode("node2")
		r.addNode("node3")
		r.follow(productionPage, "create-the-database", "check-the-result")
		r.checkProduction()
		if mode := r.must("db2#", "stat -c %a /etc/everpage/primary.token"); mode != "600" {
			t.Errorf("the token has the mode %s", mode)
		}

		url := regexp.MustCompile(`postgresql://\S+`).FindString(r.must("node1#", "everpage status"))
		psql := fmt.Sprintf("PGPASSWORD='%s' psql '%s' -At", r.must("db1#", "cat /var/lib/everpage-primary/password"), url)
		r.must("node1#", psql+" -c 'CREATE TABLE kept AS SELECT 4711 AS id'")
		r.must("node1#", "everpage history fail-over")
		r.awaitOutput(psql+" -c 'TABLE kept'", "4711")
	})
	t.Run("own-primary", func(t *testing.T) {
		t.Parallel()
		r := newReader(t, bin, "db", "node1", "node2")
		r.startFirstNode()
		r.follow(productionPage, "with-your-own-primary")
		r.follow(productionPage, "check-the-result")
		r.checkProduction()
		r.addNode("node2")
		r.awaitFlawlessDoctor()
	})
}

func (r *reader) startFirstNode() {
	r.noDoctor = true
	r.startObjectStore()
	r.follow(productionPage, "start-a-node")
}

// addNode runs the commands that the page shows for node2, with the name and the address of another node in its place.
func (r *reader) addNode(name string) {
	r.must(name+"#", "rm -r /etc/everpage/*") // the package is not installed yet
	rename := strings.NewReplacer("node2", name, addresses["node2"], addresses[name])
	for _, b := range readPage(r.t, productionPage).blocks {
		if b.anchor != "add-a-node" {
			continue
		}
		commands, err := b.commands()
		if err != nil {
			r.t.Fatal(err)
		}
		for _, c := range commands {
			c.prompt, c.text = rename.Replace(c.prompt), rename.Replace(c.text)
			if out, err := r.execute(c); err != nil {
				r.t.Fatalf("%s:%d: %v\n%s %s\n%s", productionPage, c.line, err, c.prompt, c.text, out)
			}
		}
	}
	r.awaitOutput("everpage node list", name)
}

// checkProduction checks that each setting of the first node has taken effect.
func (r *reader) checkProduction() {
	r.awaitFlawlessDoctor()
	r.awaitOutput("everpage retention show", "7d")
	r.must("node1#", "everpage branch create dev; everpage branch exec dev -- psql -c 'SELECT 1'")
	r.awaitOutput("everpage console --link", "127.0.0.1:8430")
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
