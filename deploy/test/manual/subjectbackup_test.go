package manual

const (
	backupGuide    = "docs/backup.md"
	storeReference = "docs/reference/store.md"

	byImportTests  = "TestBackupToolsAreImported and TestBackupsOfEachMajor in deploy/test/e2e"
	byVersionsTest = "TestBackupStandsAlone"
)

var backupSubject = subject{
	sequences: []sequence{{name: "backup", nodes: []string{"node1", "db1"}, withoutCatchUp: true, steps: []string{
		backupGuide + "#choose-how-long-to-keep-the-history",
		backupGuide + "#add-an-object-store",
		backupGuide + "#encrypt-the-backup",
		backupGuide + "#save-the-settings",
		backupGuide + "#test-the-backup",
		backupGuide + "#keep-a-second-copy",
		storeReference + "#kept-points",
		storeReference + "#the-second-copy",
		storeReference + "#damaged-pages",
		backupGuide + "#recover-a-node",
		backupGuide + "#bring-back-an-attached-primary",
		backupGuide + "#bring-back-a-database-of-everpage-primary",
	}}},
	elsewhere: map[string]string{
		backupGuide + "#import-an-existing-backup":        byImportTests,
		storeReference + "#backup-tools":                  byImportTests,
		storeReference + "#create-a-locked-bucket":        byVersionsTest,
		storeReference + "#extend-the-locks":              byVersionsTest,
		storeReference + "#read-an-emptied-bucket":        byVersionsTest,
		storeReference + "#restore-from-the-versions":     byVersionsTest,
		storeReference + "#copy-the-versions":             byVersionsTest,
		storeReference + "#recover-from-the-new-location": byVersionsTest,
	},
	situations: map[string][]command{
		backupGuide + "#add-an-object-store": {
			{prompt: "node1#", text: "echo 'listen: 10.0.0.5:5430' >>/etc/everpage/everpage.yaml"},
		},
		storeReference + "#the-second-copy": {
			{prompt: "s3#", text: "mkdir /srv/data/second"},
		},
		backupGuide + "#recover-a-node": {
			// The machine db also gets a database of "everpage primary". Its agent has the same name as its replacement will.
			{prompt: "node1#", text: "everpage cert token app-machines --source app >lost.token"},
			{prompt: "node1#", text: "scp lost.token db:/etc/everpage/primary.token"},
			{prompt: "db#", text: "hostname db1; echo 'OPTIONS=--server 10.0.0.5:5430 --disk 1GB --create --advertise db.example:5433' " +
				">/etc/default/everpage-primary; systemctl start everpage-primary"},
			{prompt: "node1#", text: "everpage status --source app", output: []string{"holder db1:...", "commits wait for ANY ..."}},
			{prompt: "db$", text: "psql -p 5433 -c 'CREATE TABLE orders AS SELECT generate_series(1, 1000) AS id'"},
			{prompt: "node1#", text: "everpage backup now"},

			// All machines are lost. node1 then is as the package leaves a new one.
			{prompt: "node1#", text: "kill -KILL $(cat /run/everpage.pid); systemctl stop everpage"},
			{prompt: "db#", text: "kill -KILL $(cat /run/everpage-primary.pid); pg_ctlcluster 15 main stop -m immediate"},
			{prompt: "node1#", text: "find /var/lib/everpage /etc/everpage/node-secrets -mindepth 1 -delete; " +
				"cp /usr/local/bin/units/everpage.yaml /etc/everpage; systemctl start everpage"},
		},
	},
	trueFaults: map[string][]string{
		backupGuide:    {nodeDown, notStreaming, newBackup, "the node has no object store", "no longer needed", "no primary is running"},
		storeReference: {newBackup},
	},
}
