package stream

import (
	"bytes"
	"fmt"
	"regexp"
	"strings"
	"unicode"

	"everpage/wal/pg"
)

// word is a value as shells and configuration files write it, within a quoted setting, too.
const word = `("[^"\n]*"|''(?:\\\\''|[^'\n])*''|\\'[^'\n]*\\'|(?:\\\\[^'\n]|[^\s'"\\;&|])+)`

// How passwords stand in connection strings, in the options of pg_hba.conf and in commands such as archive_command.
var (
	conninfoPassword = regexp.MustCompile(`(?i)\b(?:ssl)?password[ \t]*=[ \t]*` + word)
	uriPassword      = regexp.MustCompile(`(://[^\s/:@'"]*):(?:[^\s/@']|'')*@`)
	assigned         = regexp.MustCompile(`(?i)([\w-]*(?:password|passwd|passphrase|[_-]pass|sshpass|secrets?|token|secret[_-]access[_-]key|(?:storage|account|application|api|encryption|libsodium)[_-]key)=|\bpass:)` + word)
	option           = regexp.MustCompile(`(?i)(\s--?[\w-]*(?:password|passphrase|[_-]pass|secret|token|secret-access-key)[ \t]+)` + word)
	echoed           = regexp.MustCompile(`^([ \t]*'[ \t]*(?:\S*/)?(?:echo|printf)[ \t]+(?:-n[ \t]+)?)((?:[^'\\\n]|''|\\.)+)`)
	quotedValue      = regexp.MustCompile(`^([ \t]*)'((?:[^'\\\n]|''|\\.)*)'`)
	settingsName     = regexp.MustCompile(`^[ \t#]*[A-Za-z_][\w.]*[ \t]*=?`)
)

// IsPrivateKey reports whether a file contains a private key. Such files are never copied from their server.
func IsPrivateKey(b []byte) bool { return bytes.Contains(b, []byte("PRIVATE KEY-----")) }

// WithoutSecrets redacts the passwords in a configuration file, including those in comments. The result is still valid.
// A password is recognized only next to a keyword.
func WithoutSecrets(b []byte) []byte {
	if b == nil {
		return nil
	}
	lines := bytes.SplitAfter(b, []byte("\n"))
	for i := 0; i < len(lines); i++ {
		line := lines[i]
		if n := hbaRecordLength(lines[i:]); n > 0 {
			withoutHBASecrets(lines[i : i+n])
			i += n - 1
			continue
		}
		if !mayHaveSecret(line) {
			continue
		}
		name := settingsName.Find(line)
		value := line[len(name):]
		switch strings.ToLower(strings.Trim(string(name), "# \t=")) {
		case "primary_conninfo": // without a password the server looks into its .pgpass
			value = conninfoPassword.ReplaceAll(uriPassword.ReplaceAll(withoutCredentials(value), []byte("$1@")), nil)
		case "ssl_passphrase_command":
			value = leaveOut(echoed, value)
			fallthrough
		default:
			value = leaveOut(option, leaveOut(assigned, uriPassword.ReplaceAll(value, []byte("$1@"))))
		}
		lines[i] = append(name[:len(name):len(name)], value...)
	}
	return bytes.Join(lines, nil)
}

// A record of pg_hba.conf, or a commented-out continuation of one, and its options that are secrets.
var (
	hbaRecord       = regexp.MustCompile(`^[ \t#]*(?:(?:local|host(?:no)?(?:ssl|gssenc)?)(?:[ \t]+[^=\s']|\\\r?\n)|(?:ldap|radius)[a-z]+=)`)
	hbaSecret       = regexp.MustCompile(`\b(ldapbindpasswd|radiussecrets?)=(?:"[^"\n]*"|[^\s"#])+`)
	hbaQuotedSecret = regexp.MustCompile(`"(ldapbindpasswd|radiussecrets?)=(?:[^"\n]|"")*"`)
	continuation    = regexp.MustCompile(`\\\r?\n`)
)

// hbaRecordLength is the number of lines of the pg_hba.conf record that begins in the first one, or 0.
func hbaRecordLength(lines [][]byte) int {
	start := bytes.TrimLeft(lines[0], " \t#")
	if len(start) == 0 || bytes.IndexByte([]byte("lhr"), start[0]) < 0 || !hbaRecord.Match(lines[0]) {
		return 0
	}
	n := 1
	for !bytes.Contains(lines[0], []byte("#")) && n < len(lines) && continuation.Match(lines[n-1]) { // a setting may follow a comment
		n++
	}
	return n
}

// withoutHBASecrets cleans the lines of one record in place. A secret may be split by a continuation, so a record that
// has one is joined; empty lines keep the numbers of the following ones.
func withoutHBASecrets(lines [][]byte) {
	record := bytes.Join(lines, nil)
	if len(lines) > 1 {
		record = continuation.ReplaceAll(record, nil)
	}
	clean := hbaSecret.ReplaceAll(hbaQuotedSecret.ReplaceAll(record, []byte("$1="+pg.LeftOut)), []byte("$1="+pg.LeftOut))
	if clean = leaveOut(option, leaveOut(assigned, uriPassword.ReplaceAll(clean, []byte("$1@")))); bytes.Equal(clean, record) {
		return
	}
	for i := range lines {
		lines[i] = []byte("\n")
	}
	lines[0] = clean
}

// withoutCredentials rewrites a setting's quoted connection string without its credentials. What cannot be parsed, or
// has none, is returned as it is.
func withoutCredentials(value []byte) []byte {
	m := quotedValue.FindSubmatch(value)
	if m == nil {
		return value
	}
	conninfo := strings.NewReplacer(`''`, `'`, `\'`, `'`, `\\`, `\`).Replace(string(m[2]))
	settings, err := parseSettings(conninfo)
	secrets := ConninfoSecrets(conninfo)
	if err != nil || len(secrets) == 0 {
		return value
	}
	for keyword := range secrets {
		delete(settings, keyword)
	}
	quoted := strings.NewReplacer(`'`, `''`, `\`, `\\`).Replace(settings.conninfo())
	return fmt.Appendf(nil, "%s'%s'%s", m[1], quoted, value[len(m[0]):])
}

// mayHaveSecret tells whether any of the expressions above could find something in a line. Each wants one of a few words, which few lines have: a
// starting clone waits for this.
func mayHaveSecret(line []byte) bool {
	lower := bytes.ToLower(line)
	for _, word := range secretWords {
		if bytes.Contains(lower, word) {
			return true
		}
	}
	return bytes.ContainsFunc(line, func(r rune) bool { return r > unicode.MaxASCII }) // (?i) takes a few of these for letters
}

var secretWords = [][]byte{[]byte("pass"), []byte("secret"), []byte("token"), []byte("key"), []byte("://")}

// leaveOut replaces passwords, but not the variables and commands that a shell takes them from.
func leaveOut(in *regexp.Regexp, b []byte) []byte {
	return in.ReplaceAllFunc(b, func(found []byte) []byte {
		m := in.FindSubmatch(found)
		if value := bytes.Trim(m[2], `"'\`); len(value) == 0 || bytes.IndexByte([]byte("$`%-"), value[0]) >= 0 {
			return found
		}
		return append(m[1][:len(m[1]):len(m[1])], pg.LeftOut...)
	})
}
