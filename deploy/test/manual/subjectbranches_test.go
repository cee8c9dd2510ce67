package manual

var branchesSubject = subject{
	sequences: []sequence{
		{name: "branches", nodes: oneNode, steps: []string{"docs/branches.md", "docs/reference/branches.md"}},
	},
	situations: map[string][]command{
		"docs/branches.md#create-and-use-a-branch": {
			{prompt: "node1#", text: "timeout 60 sh -c 'until pg_isready -q -h 10.0.0.5 -p 5433; do sleep 0.1; done'"},
		},
		"docs/branches.md#mask-personal-data": {
			{prompt: "db$", text: `psql shop -c "SET ROLE app; CREATE TABLE customers AS SELECT id, 'buyer' || id || '@mail.example' AS email FROM generate_series(1, 50) id; ` +
				`CREATE TABLE sign_ins AS SELECT to_jsonb(customers) AS claims FROM customers"`},
		},
		"docs/reference/branches.md#sessions-on-the-past": { // instead of typing the passwords
			{prompt: "node1#", text: "umask 077; echo '*:*:*:app:app-secret' >>.pgpass; echo '*:*:*:replicator:secret' >>.pgpass"},
		},
	},
}
