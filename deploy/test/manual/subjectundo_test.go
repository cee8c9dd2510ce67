package manual

import "slices"

var undoSubject = subject{
	sequences: []sequence{
		{name: "undo", nodes: oneNode, steps: []string{
			"docs/undo.md#undo-a-transaction",
			"docs/undo.md#undo-a-migration-or-a-drop",
			"docs/undo.md#undo-a-job",
			"docs/reference/undo.md",
		}},
		{name: "undo-on-the-nodes", nodes: []string{"node1", "db1"}, withoutCatchUp: true, steps: []string{
			"docs/undo.md#on-a-database-of-everpage-primary",
		}},
	},
	situations: map[string][]command{
		// The source app has the database shop, and its primary runs on db1.
		"docs/undo.md#on-a-database-of-everpage-primary": slices.Concat(addStore, []command{
			{prompt: "node1#", text: "(umask 077; everpage cert token app-machines --source app >primary.token)"},
			{prompt: "node1#", text: "scp primary.token db1:/etc/everpage/primary.token"},
			{prompt: "db1#", text: "echo 'OPTIONS=--server 10.0.0.5:5430 --disk 1GB --create --advertise db1.example:5432' >/etc/default/everpage-primary"},
			{prompt: "db1#", text: "systemctl enable --now everpage-primary"},
			{prompt: "node1#", text: "everpage status --source app", output: []string{"commits wait for ANY ..."}},
			{prompt: "db1$", text: "psql -v ON_ERROR_STOP=1 -f /usr/local/bin/shop.sql"},
		}),
	},
	trueFaults: map[string][]string{"docs/undo.md": {newBackup}},
}
