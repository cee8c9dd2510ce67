package main

import (
	"encoding/json"
	"os"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// This file is compiled into cmd/everpage by ../commands.go. It prints every spelling of every command and flag.
func init() {
	list := map[string]string{}
	var walk func(path string, c *cobra.Command)
	walk = func(path string, c *cobra.Command) {
		list[path] = "a command"
		add := func(f *pflag.Flag) {
			value := f.DefValue
			if _, err := time.Parse(time.DateOnly, value); err == nil { // today's date is computed, and no constant
				value = ""
			}
			if f.Value.Type() == "stringArray" && value == "[]" { // a string flag may become repeatable
				value = ""
			}
			list[path+" --"+f.Name] = "default <" + value + ">, without a value <" + f.NoOptDefVal + ">"
			if f.Shorthand != "" {
				list[path+" -"+f.Shorthand] = "--" + f.Name
			}
		}
		c.InheritedFlags().VisitAll(add)
		c.LocalFlags().VisitAll(add)
		for former := range firstNames {
			if f := c.Flag(former); f != nil {
				list[path+" --"+former] = list[path+" --"+f.Name]
			}
		}
		for _, sub := range c.Commands() {
			for _, name := range append([]string{sub.Name()}, sub.Aliases...) {
				walk(path+" "+name, sub)
			}
		}
	}
	walk("everpage", newRoot())
	if err := json.NewEncoder(os.Stdout).Encode(list); err != nil {
		panic(err)
	}
	os.Exit(0)
}
