// Package hint makes the commands that a message suggests act on the source that the message is about. Code that works
// on one source writes `run "everpage detach"`, and the message gets its --source on the way out.
package hint

import (
	"context"
	"fmt"
	"log/slog"
	"regexp"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/jackc/pgx/v5"
)

// sourceCommands are the commands that are about one source. An entry includes its subcommands.
var sourceCommands = []string{
	"attach", "detach", "status", "info", "doctor", "console", "clone create", "branch create", "sql", "changes", "undo", "diff", "row history", "lsn",
	"bisect", "rescue", "restore", "rel", "page", "wal fetch", "wal stats", "du", "retention", "keep", "gc", "history", "backup",
	"prove", "verify", "check", "repair", "shard", "chunk", "bench getpage", "import", "primary",
}

// clusterCommand matches the subcommands of sourceCommands that are about the whole cluster.
var clusterCommand = regexp.MustCompile(`^everpage backup (forget-)?copy\b`)

// TakesSource reports whether a command, such as "everpage keep list", is about one source.
func TakesSource(path string) bool {
	if clusterCommand.MatchString(path) {
		return false
	}
	return slices.ContainsFunc(sourceCommands, func(c string) bool { return strings.HasPrefix(path+" ", "everpage "+c+" ") })
}

// suggestion matches a command with its subcommand. "everpage sql" and "everpage primary" are only mentioned.
// "everpage branch create" is suggested with its parent.
var suggestion = func() *regexp.Regexp {
	commands := slices.DeleteFunc(slices.Clone(sourceCommands), func(c string) bool { return c == "sql" || c == "primary" || c == "branch create" })
	const subcommands = "add|drop|end-lease|fail-over|find|get|give-back|hand-over|history|list|move|now|resume|rm|set|show|size|undrop"
	return regexp.MustCompile(`\beverpage (?:` + strings.Join(commands, "|") + `)\b(?: (?:` + subcommands + `)\b)?`)
}()

// For adds --source to the commands in a text that lack it. An empty source changes nothing.
func For(source, text string) string {
	if source == "" || !strings.Contains(text, "everpage") {
		return text
	}
	var out strings.Builder
	copied := 0
	for _, match := range suggestion.FindAllStringIndex(text, -1) {
		if end := match[1]; !namesSource(text[end:]) && !clusterCommand.MatchString(text[match[0]:]) {
			out.WriteString(text[copied:end] + " --source " + source)
			copied = end
		}
	}
	text = out.String() + text[copied:]
	if source == "default" {
		return text
	}
	return strings.ReplaceAll(text, "everpage-prove.timer", "everpage-prove@"+source+".timer")
}

// ForBranch is For with --branch. It also replaces the --source by which a node refers to the branch.
func ForBranch(branch, text string) string {
	flag := regexp.MustCompile(` --(?:source|branch) (` + regexp.QuoteMeta(branch) + `(?:[^\w-]|$))`)
	return flag.ReplaceAllString(For(branch, flag.ReplaceAllString(text, " --source $1")), " --branch $1")
}

// namesSource reports whether the arguments at the start of a text include --source.
func namesSource(text string) bool {
	text, _, _ = strings.Cut(text, "everpage ")
	if end := strings.IndexAny(text, "\"`;\n"); end >= 0 {
		text = text[:end]
	}
	return strings.Contains(text, " --source")
}

// Logger applies For to the messages of a logger, and to the texts and errors that come with them.
func Logger(log *slog.Logger, source string) *slog.Logger {
	return slog.New(handler{log.Handler(), source})
}

type handler struct {
	slog.Handler
	source string
}

func (h handler) WithAttrs(attrs []slog.Attr) slog.Handler {
	return handler{h.Handler.WithAttrs(attrs), h.source}
}

func (h handler) WithGroup(name string) slog.Handler {
	return handler{h.Handler.WithGroup(name), h.source}
}

func (h handler) Handle(ctx context.Context, r slog.Record) error {
	out := slog.NewRecord(r.Time, r.Level, For(h.source, r.Message), r.PC)
	r.Attrs(func(a slog.Attr) bool {
		if _, isError := a.Value.Any().(error); isError || a.Value.Kind() == slog.KindString {
			a.Value = slog.StringValue(For(h.source, a.Value.String()))
		}
		out.AddAttrs(a)
		return true
	})
	return h.Handler.Handle(ctx, out)
}

// Quote returns a word as a shell must be given it.
func Quote(word string) string {
	plain := func(c rune) bool {
		return c >= 'a' && c <= 'z' || c >= 'A' && c <= 'Z' || c >= '0' && c <= '9' || strings.ContainsRune("/._-+=:,@", c)
	}
	if word != "" && strings.IndexFunc(word, func(c rune) bool { return !plain(c) }) < 0 {
		return word
	}
	return "'" + strings.ReplaceAll(word, "'", `'\''`) + "'"
}

// QuoteName is Quote for a name from a catalog, which may have control characters or another encoding than UTF-8.
func QuoteName(name string) string {
	if utf8.ValidString(name) && !strings.ContainsFunc(name, func(c rune) bool { return !unicode.IsGraphic(c) }) {
		return Quote(name)
	}
	quoted := []byte("$'")
	for _, c := range []byte(name) {
		if c < ' ' || c > '~' || c == '\'' || c == '\\' { // in a shell without $'...', \' would end the quotation
			quoted = fmt.Appendf(quoted, `\%03o`, c)
		} else {
			quoted = append(quoted, c)
		}
	}
	return string(quoted) + "'"
}

// Capitals returns advice for the end of a message about a name that was not found, if folding it to lower case may be
// the reason. Otherwise it returns "". The name is as the user typed it, and may have several parts.
func Capitals(name string) string {
	if strings.Contains(name, `"`) || name == strings.ToLower(name) {
		return ""
	}
	return "; if the name has capitals, quote it for both the shell and SQL: " + QuoteName(pgx.Identifier(strings.Split(name, ".")).Sanitize())
}
