// Package manual tests the documentation.
//
// TestREADME and TestGuides_Slow run the shell blocks of the README and of the guides in docs/ as they are written, on
// the machines that they name. A machine is a set of Linux namespaces with its own address, processes, /etc and
// /var/lib (see testdata/machine.sh), so the tests need root. Each subject of the manual has a file that says which
// sections run in which sequence. Within a sequence, a section runs on the state that the previous one left. With -v the
// tests print every command and its output.
//
// Two kinds of fenced block are run:
//
//	sh        one command per line, run as root on node1
//	console   "node1# COMMAND" runs as root on node1 and "db$ COMMAND" as postgres on db; other lines are output
//
// A command continues after a backslash and through a here-document. It must exit with 0, or with the code that a
// following "echo $?" shows. A command that ends with & stays in the background, and the next one starts when it is
// ready. After a command that may have written to the primary, the next one starts when node1 has that WAL. Each shown
// line of output must appear in the real output, in order; see matchOutput. Commands that only report a state are
// repeated until they show it.
//
// The test departs from the text in three ways: the values in "examples" are replaced, testdata/systemctl and
// testdata/apt stand in for systemd and the package, and scp copies between the machines without SSH.
//
// A block that cannot run must be listed in its subject. TestCommandsExist still checks its everpage commands and flags,
// as it does those in the text and on all other pages.
//
// The remaining tests need no server. They check links, file names, make targets and quoted messages.
package manual
