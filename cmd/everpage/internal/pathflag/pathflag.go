// Package pathflag expands a leading ~ in paths. No shell does so in a configuration file, in a unit's environment or
// in --flag=~/path.
package pathflag

import (
	"errors"
	"fmt"
	"io"
	"os"
	"os/user"
	"slices"
	"strings"

	"github.com/spf13/pflag"
)

// ExpandFlag expands the values of a flag whose help calls them a file, a directory or a path. value is the flag's
// value without any wrapper that counts assignments.
func ExpandFlag(f *pflag.Flag, value pflag.Value, warnings io.Writer) error {
	if kind, _ := pflag.UnquoteUsage(f); !f.Changed || !slices.Contains([]string{"file", "directory", "path"}, kind) {
		return nil
	}
	list, ok := value.(pflag.SliceValue)
	if !ok {
		path, err := Expand(value.String(), warnings)
		return errors.Join(err, value.Set(path))
	}
	paths := list.GetSlice()
	for i := range paths {
		var err error
		if paths[i], err = Expand(paths[i], warnings); err != nil {
			return err
		}
	}
	return list.Replace(paths)
}

// Expand replaces ~ or ~NAME at the start of a path with a home directory. A path that exists as it is written keeps
// its meaning: earlier releases created such directories, and a node must not come up empty beside its data.
func Expand(path string, warnings io.Writer) (string, error) {
	if !strings.HasPrefix(path, "~") {
		return path, nil
	}
	first, _, _ := strings.Cut(path, "/")
	if _, err := os.Lstat(path); err == nil {
		fmt.Fprintf(warnings, "warning: using ./%s, which exists; move it to use the home directory\n", path)
		return "./" + path, nil
	}
	if home := os.Getenv("HOME"); first == "~" && home != "" {
		return home + path[1:], nil
	}
	account, err := user.Current()
	if first != "~" {
		account, err = user.Lookup(first[1:])
	}
	if err != nil {
		return path, fmt.Errorf("could not find the home directory of %s: %w; specify an absolute path", first, err)
	}
	return account.HomeDir + path[len(first):], nil
}
