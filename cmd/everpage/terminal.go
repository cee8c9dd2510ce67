package main

import (
	"os"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"
)

// interactive reports whether a command's input and output are both terminals, so that somebody can answer a question.
func interactive(cmd *cobra.Command) bool {
	in, _ := cmd.InOrStdin().(*os.File)
	out, _ := cmd.OutOrStdout().(*os.File)
	return isTerminal(in) && isTerminal(out)
}

func isTerminal(f *os.File) bool {
	if f == nil {
		return false
	}
	_, err := unix.IoctlGetWinsize(int(f.Fd()), unix.TIOCGWINSZ) // unlike TCGETS, every Unix has it
	return err == nil
}
