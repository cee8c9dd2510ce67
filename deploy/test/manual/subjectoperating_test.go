package manual

var operatingSubject = subject{
	sequences: []sequence{{name: "operating", nodes: threeNodes, steps: []string{
		"docs/reference/settings.md",
		"docs/reference/nodes.md#add-a-node",
		"docs/reference/nodes.md#clients-on-other-machines",
		"docs/operating.md",
		"docs/reference/nodes.md#remove-a-node",
		"docs/reference/nodes.md#a-majority-is-lost",
	}}},
	situations: map[string][]command{
		"docs/reference/nodes.md#add-a-node": {
			{prompt: "node1#", text: "echo 'listen: 10.0.0.5:5430' >>/etc/everpage/everpage.yaml; systemctl restart everpage"},
		},
		"docs/reference/nodes.md#clients-on-other-machines": { // node3 joins as node2 did
			{prompt: "node1#", text: "everpage node token >token"},
			{prompt: "node1#", text: "scp token node3:/etc/everpage/token"},
			{prompt: "node3#", text: "systemctl stop everpage; find /var/lib/everpage -mindepth 1 -delete"},
			{prompt: "node3#", text: `printf '%s\n' 'node: node3' 'listen: 10.0.0.7:5430' 'join: 10.0.0.5:5430' ` +
				`'token-file: /etc/everpage/token' >>/etc/everpage/everpage.yaml; systemctl start everpage`},
			{prompt: "node1#", text: "everpage node list", output: []string{
				"node2 10.0.0.6:5430 active voter 64 0 streaming ...",
				"node3 10.0.0.7:5430 active voter 64 0 streaming ...",
			}},
		},
		"docs/operating.md#2-upgrade-one-node-at-a-time": { // testdata/apt only starts the node
			{prompt: "node3#", text: "systemctl stop everpage"},
		},
		"docs/reference/nodes.md#a-majority-is-lost": {
			{prompt: "node1#", text: "systemctl stop everpage"},
		},
	},
	trueFaults: map[string][]string{
		"docs/operating.md":       {nodeDown, notStreaming, "no longer needed"},
		"docs/reference/nodes.md": {nodeDown, notStreaming, "no longer needed"},
	},
}
