package stream

import (
	"cmp"
	"fmt"
	"net/netip"
	"regexp"
	"slices"
	"strings"
)

// This file writes the line of pg_hba.conf that admits a node.

// LocalSocket is what the server reports in place of an address for a client on a Unix-domain socket.
const LocalSocket = "[local]"

// HBALine returns the line that admits both connections of a role from an address, a network or LocalSocket.
func HBALine(role, database, from string) (string, error) {
	if err := CheckHBANames(role, database); err != nil {
		return "", err
	}
	who := "replication," + hbaName(cmp.Or(database, MaintenanceDatabase)) + " " + hbaName(role)
	if from == LocalSocket {
		return "local " + who + " scram-sha-256", nil
	}
	return "host " + who + " " + from + " scram-sha-256", nil
}

// CheckHBANames refuses names that pg_hba.conf cannot express literally, even in quotes. The server's version does not
// matter, because the file outlasts upgrades.
func CheckHBANames(role, database string) error {
	for _, name := range []string{role, database} {
		if strings.HasPrefix(name, "/") {
			return fmt.Errorf("pg_hba.conf cannot name %q: since PostgreSQL 16, a leading slash makes it a regular expression; "+
				"use another name", name)
		}
		if strings.ContainsAny(name, "\r\n") {
			return fmt.Errorf("pg_hba.conf cannot name %q, which has a line break; use another name", name)
		}
	}
	return nil
}

var (
	plainHBAName = regexp.MustCompile(`^\w+$`)
	hbaKeywords  = []string{"all", "replication", "sameuser", "samerole", "samegroup"}
)

func hbaName(name string) string {
	if plainHBAName.MatchString(name) && !slices.Contains(hbaKeywords, name) {
		return name
	}
	return quoteIdent(name)
}

// addressWord matches the words of a message that may be the address of a client.
var addressWord = regexp.MustCompile(`\[local\]|[\w.:]+`)

// refusedClient finds the client's address in the server's refusal, in any language. Behind NAT it is not an address
// that the client knows as its own.
func refusedClient(message string) string {
	for _, word := range addressWord.FindAllString(message, -1) {
		if word == LocalSocket {
			return word
		}
		if address, err := netip.ParseAddr(word); err == nil {
			return netip.PrefixFrom(address, address.BitLen()).String()
		}
	}
	return "ADDRESS"
}

func hbaHint(role, database, from string) string {
	line, err := HBALine(role, database, from)
	if err != nil {
		return err.Error()
	}
	return fmt.Sprintf("add the line '%s' to pg_hba.conf, above any line that rejects the role, and reload the server", line)
}

var advisedLine = regexp.MustCompile(`add the line '((?:host|local) .*? scram-sha-256)' to pg_hba\.conf`)

// RefusedAddress returns the address that pg_hba.conf must admit, from the text of an ErrNoHBA, which may have come
// from another process. It returns "" if the text has none.
func RefusedAddress(text string) string {
	match := advisedLine.FindStringSubmatch(text)
	if match == nil {
		return ""
	}
	fields := strings.Fields(match[1])
	if fields[0] == "local" {
		return LocalSocket
	}
	network, err := netip.ParsePrefix(fields[len(fields)-2])
	if err != nil {
		return ""
	}
	return network.String()
}
