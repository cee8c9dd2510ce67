package main

import (
	"os"

	"github.com/spf13/cobra"
	"golang.org/x/term"
)

// interactive reports whether a command's input and output are both terminals, so that somebody can answer a question.
func interactive(cmd *cobra.Command) bool {
	in, _ := cmd.InOrStdin().(*os.File)
	out, _ := cmd.OutOrStdout().(*os.File)
	return isTerminal(in) && isTerminal(out)
}

func isTerminal(f *os.File) bool { return f != nil && term.IsTerminal(int(f.Fd())) }
