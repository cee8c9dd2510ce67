package main

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"everpage/cmd/internal/values"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// These rules go by a flag's name. They hold in every command, and for the command line, the environment and the
// configuration file alike.
var (
	// selectingFlags say what a command acts on. An empty one is usually an unset shell variable, not a request for
	// the default.
	selectingFlags = []string{"lsn", "time", "xid", "name", "branch", "from", "to", "start", "end", "table", "source", "touching", "kind", "matching", "episode"}
	// keywordFlags take one of a few words, in any case.
	keywordFlags = []string{"output", "format", "fork", "role", "log-level", "branch"}
	// trimmedFlags are the other text flags in which surrounding blanks mean nothing. Paths, names of restore points
	// and SQL are taken as they are.
	trimmedFlags = []string{
		"lsn", "time", "xid", "episode", "start", "end", "serial", "gossip-key",
		"server", "source", "listen", "http", "raft", "gossip", "advertise", "sql", "store",
	}
)

// booleanWords are the spellings of YAML 1.1 and postgresql.conf that pflag does not know.
var booleanWords = map[string]string{"on": "true", "yes": "true", "y": "true", "off": "false", "no": "false", "n": "false"}

// leadingZeros would make pflag read a number as octal.
var leadingZeros = regexp.MustCompile(`^0+([0-9]+)$`)

var (
	unsignedNumber = regexp.MustCompile(`^[0-9]+$`)
	signedNumber   = regexp.MustCompile(`^[+-]?[0-9]+$`)
)

// singleValue wraps a flag that takes one value. It normalizes the spelling, and notices when a value is replaced.
type singleValue struct {
	pflag.Value
	name     string
	given    bool
	replaced bool
}

func (v *singleValue) Set(text string) error {
	previous := v.String()
	text = v.normalize(text)
	if err := v.Value.Set(text); err != nil {
		return v.explain(text, err)
	}
	v.replaced = v.replaced || (v.given && v.String() != previous)
	v.given = true
	return nil
}

// explain corrects the errors of pflag, which knows fewer Boolean words, and does not tell a number that is too large from
// text that is no number.
func (v *singleValue) explain(text string, err error) error {
	switch kind := v.Type(); {
	case kind == "bool":
		return errors.New("must be true, false, on or off")
	case (strings.HasPrefix(kind, "uint") && unsignedNumber.MatchString(text)) || (strings.HasPrefix(kind, "int") && signedNumber.MatchString(text)):
		return errors.New("the number is out of range")
	}
	return err
}

func (v *singleValue) normalize(text string) string {
	trimmed := strings.TrimSpace(text)
	switch kind := v.Type(); {
	case kind == "bool":
		if word, ok := booleanWords[strings.ToLower(trimmed)]; ok {
			return word
		}
		return strings.ToLower(trimmed)
	case kind != "string":
		return leadingZeros.ReplaceAllString(trimmed, "$1")
	case slices.Contains(keywordFlags, v.name):
		return strings.ToLower(trimmed)
	case slices.Contains(trimmedFlags, v.name):
		return trimmed
	}
	return text
}

// guardFlags wraps the single-valued flags of a command and of all commands below it.
func guardFlags(c *cobra.Command) {
	for _, set := range []*pflag.FlagSet{c.PersistentFlags(), c.Flags()} {
		set.VisitAll(func(f *pflag.Flag) {
			switch f.Value.(type) {
			case pflag.SliceValue, *singleValue:
			default:
				f.Value = &singleValue{Value: f.Value, name: f.Name}
			}
		})
	}
	for _, sub := range c.Commands() {
		guardFlags(sub)
	}
}

// unguarded returns the value that guardFlags has wrapped.
func unguarded(v pflag.Value) pflag.Value {
	if single, ok := v.(*singleValue); ok {
		return single.Value
	}
	return v
}

// checkRepeated refuses a flag that was given different values. Global flags and the settings of a node are often
// preset by an alias or a unit file and then overridden, so there the last value counts, with a warning. Values are
// not quoted: they may hold passwords.
func checkRepeated(cmd *cobra.Command, f *pflag.Flag) error {
	if v, ok := f.Value.(*singleValue); !ok || !v.replaced {
		return nil
	}
	if cmd.Root().PersistentFlags().Lookup(f.Name) == f || cmd.Name() == "serve" {
		fmt.Fprintf(cmd.ErrOrStderr(), "warning: --%s is given more than once; only its last value is used\n", f.Name)
		return nil
	}
	return fmt.Errorf("--%s is given more than once, but takes only one value: run the command once for each", f.Name)
}

// checkEmpty refuses an empty target.
func checkEmpty(f *pflag.Flag) error {
	if f.Changed && slices.Contains(selectingFlags, f.Name) && strings.TrimSpace(f.Value.String()) == "" {
		return errors.New("the value is empty (is a variable not set?); specify a value, or omit the setting")
	}
	return nil
}

// commandLineOnly keeps flags from being read from the environment or the configuration file.
func commandLineOnly(f *pflag.FlagSet, names ...string) {
	for _, name := range names {
		_ = f.SetAnnotation(name, values.CommandLineOnly, []string{"true"}) // the flag exists
	}
}
