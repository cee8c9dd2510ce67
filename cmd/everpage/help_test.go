package main

import (
	"regexp"
	"slices"
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// documented returns a command and all visible commands below it.
func documented(c *cobra.Command) []*cobra.Command {
	list := []*cobra.Command{c}
	for _, sub := range subcommands(c) {
		list = append(list, documented(sub)...)
	}
	return list
}

func TestEveryCommandHasGroupAndHelp(t *testing.T) {
	root := newRoot()
	for _, c := range documented(root) {
		path := c.CommandPath()
		if c.Parent() == root && !root.ContainsGroup(c.GroupID) {
			t.Errorf("%s is in no group", path)
		}
		if c.Short == "" || len(c.Short) > 70 || strings.HasSuffix(c.Short, ".") {
			t.Errorf("%s: the summary %q must have 1 to 70 characters and no final period", path, c.Short)
		}
		if c.Long == "" {
			t.Errorf("%s has no description", path)
		}
		for line := range strings.SplitSeq(c.Long, "\n") {
			if utf8.RuneCountInString(line) > 100 {
				t.Errorf("%s: line longer than 100 columns: %s", path, line)
			}
		}
		c.LocalFlags().VisitAll(func(f *pflag.Flag) {
			if f.Usage == "" || strings.HasSuffix(f.Usage, ".") {
				t.Errorf("%s: the description %q of --%s must be a phrase without a final period", path, f.Usage, f.Name)
			}
		})
	}
}

// shellWord matches one word of an example: quoted, or up to the next space.
var shellWord = regexp.MustCompile(`'[^']*'|"[^"]*"|\S+`)

// exampleCalls returns the arguments of each call of everpage in an example.
func exampleCalls(example string) (calls [][]string) {
	for line := range strings.Lines(strings.NewReplacer("\\\n", "", " && ", "\n").Replace(example)) {
		var words []string
		for _, word := range shellWord.FindAllString(line, -1) {
			if word == "#" || word == ">" || word == "|" {
				break
			}
			words = append(words, strings.Trim(word, `'"`))
		}
		if len(words) > 0 && words[0] == "everpage" {
			calls = append(calls, words[1:])
		}
	}
	return calls
}

// Every command has an example of its own, and the parser accepts the flags and arguments of all examples.
func TestExamplesAreValid(t *testing.T) {
	for _, c := range documented(newRoot()) {
		own := false
		for _, args := range exampleCalls(c.Example) {
			if i := slices.Index(args, "--config"); i >= 0 { // this machine need not have the example's file
				args[i+1] = configFile(t, "data: /var/lib/everpage")
			}
			root := newRoot()
			called, _, err := root.Find(args)
			if err == nil {
				called.RunE = func(*cobra.Command, []string) error { return nil }
				root.SetArgs(args)
				err = root.ExecuteContext(t.Context())
			}
			if err != nil {
				t.Errorf("example of %s: %q: %v", c.CommandPath(), args, err)
			}
			own = own || strings.HasPrefix(called.CommandPath(), c.CommandPath())
		}
		if !own {
			t.Errorf("%s has no example that calls it", c.CommandPath())
		}
	}
}

func TestHelpOutput(t *testing.T) {
	for args, wanted := range map[string][]string{
		"--help":          {"is a page server", "\n  attach ", "\n  import ", "\n  undo ", "\n  branch ", "\n  page ", "\n  node ", "everpage help all"},
		"help all":        {"Usage:\n  everpage [command]\n", "\nSet up:\n  serve ", "\nRecover data:\n", "\n  exit-codes "},
		"help exit-codes": {"6   verification failed"},
		"page":            {"Usage:\n  everpage page [command]\n"},
		"serve --help":    {"Usage:\n  everpage serve --data DIR [flags]\n", "\nNode:\n      --data ", "\nObject store:\n      --store "},
	} {
		var out strings.Builder
		root := newRoot()
		root.SetOut(&out)
		root.SetArgs(strings.Fields(args))
		if err := root.ExecuteContext(t.Context()); err != nil {
			t.Fatal(err)
		}
		for _, want := range wanted {
			if !strings.Contains(out.String(), want) {
				t.Errorf("everpage %s lacks %q:\n%s", args, want, &out)
			}
		}
		for line := range strings.SplitSeq(out.String(), "\n") {
			if utf8.RuneCountInString(line) > 100 {
				t.Errorf("everpage %s: line longer than 100 columns: %s", args, line)
			}
		}
	}
}

func TestFlagsHaveOneDefault(t *testing.T) {
	twice := regexp.MustCompile(`\(default[^)]*\) \(default[^)]*\)|\(default (0s|0|\[\]|"")\)`)
	for _, c := range documented(newRoot()) {
		usage := strings.Join(strings.Fields(c.UsageString()), " ")
		for _, found := range twice.FindAllString(usage, -1) {
			t.Errorf("%s: %s", c.CommandPath(), found)
		}
	}
}

func TestGroupsHaveEachFlagOnce(t *testing.T) {
	for path, groups := range flagGroups {
		c := find(t, newRoot(), strings.Fields(path)[1:]...)
		var grouped, all []string
		for _, group := range groups {
			grouped = append(grouped, group.flags...)
		}
		slices.Sort(grouped)
		c.LocalFlags().VisitAll(func(f *pflag.Flag) {
			if !f.Hidden {
				all = append(all, f.Name)
			}
		})
		if !slices.Equal(grouped, all) {
			t.Errorf("%s has the flags\n%s\nbut its groups have\n%s", path, all, grouped)
		}
	}
}

func TestShortHelpStaysShort(t *testing.T) {
	root := newRoot()
	short := root.UsageString()
	listed := slices.DeleteFunc(subcommands(root), func(c *cobra.Command) bool { return !strings.Contains(short, c.Short) })
	if len(listed) != 16 {
		t.Errorf("%d commands are listed:\n%s", len(listed), short)
	}
}

func TestFirstMistakesAreExplained(t *testing.T) {
	const quote = "; put a value that contains spaces in quotes"
	for args, want := range map[string]string{
		"frobnicate":                       `unknown command "frobnicate" for "everpage"`,
		"stats":                            `unknown command "stats" for "everpage"; did you mean "everpage status" or "everpage wal stats"?`,
		"restoer dir --time now":           `unknown command "restoer" for "everpage"; did you mean "everpage restore"?`,
		"clone craete a":                   `unknown command "craete" for "everpage clone"; did you mean "everpage clone create"?`,
		"restore dir --tiem now":           `unknown flag: --tiem; did you mean "--time"?`,
		"restore dir --table t":            `unknown flag: --table; restore writes a whole data directory, and "everpage rescue" recovers tables`,
		"undo --time 1h":                   `unknown flag: --time; undo reverts transactions: "everpage changes --from TIME" lists them, and --from TIME --touching TABLE selects them`,
		"diff t --time 1h":                 "unknown flag: --time; specify a span with --from and --to",
		"branch create a --since 1h":       "unknown flag: --since; specify one target with --time, --lsn, --xid or --name",
		"status --json":                    "unknown flag: --json; use -o json",
		"undo 7 --dry-run --apply":         "--dry-run cannot be used with --into or --apply: it rehearses on a clone, and they write to a database",
		"changes --from today 14:00":       "invalid name 14:00: put a time that contains spaces in quotes",
		"status --nope":                    `unknown flag: --nope`,
		"attach":                           "missing argument CONNINFO\nUsage: everpage attach CONNINFO [flags]",
		"page get orders":                  "missing argument BLOCK\nUsage: everpage page get REL BLOCK [flags]",
		"status now":                       `too many command-line arguments (first is "now")` + quote + "\nUsage: everpage status [flags]",
		"attach host=db password=secret":   "too many command-line arguments" + quote + "\nUsage: everpage attach CONNINFO [flags]",
		"restore dir --jobs many":          `invalid argument "many" for "--jobs" flag: must be an integer`,
		"console --port 70000":             `invalid argument "70000" for "--port" flag: the number is out of range`,
		"status --watch=maybe":             `invalid argument "maybe" for "--watch" flag: must be true, false, on or off`,
		"restore dir --primary host=db":    "--primary requires --standby",
		"restore dir --lsn 0/1 --xid 4711": "specify at most one of --lsn, --time, --xid and --name",
	} {
		if code, err := invoke(t, t.Context(), strings.Fields(args)...); code != exitUsage || err.Error() != want {
			t.Errorf("everpage %s: exit code %d, error\n%v\nwant\n%s", args, code, err, want)
		}
	}
}
