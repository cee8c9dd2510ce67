# Settings of this machine's node: the flags of "everpage serve --help", without their dashes.
# After a change: systemctl restart everpage

# To use another directory, allow the unit to write there: run "systemctl edit everpage" and add
# ReadWritePaths=/srv/everpage under [Service].
data: /var/lib/everpage

# The primary, and how much of its history to keep. These apply only to a new installation; afterwards, use
# "everpage attach" and "everpage retention set". Every account can read this file, so secrets have files of their own.
#attach-primary: postgresql://replicator@db.example/postgres
#attach-password-file: /etc/everpage/node-secrets/password
#attach-retention: 7d

# In a cluster, each node needs a unique name and an address that the other nodes can reach.
#node: node1
#listen: 10.0.0.5:5430
#join: 10.0.0.6:5430
#token-file: /etc/everpage/node-secrets/token

# If the source "default" has its servers on this machine, this lets their account restore it and fetch its WAL.
#local-roles: postgres=reader:default

# The object store, which keeps a backup of all history and WAL.
#store: s3://bucket/prefix
#store-credentials-file: /etc/everpage/node-secrets/store-credentials

# How often to test a recovery, and to read the whole backup.
#prove-every: 1d
#verify-every: 7d

# The SQL endpoint for branches and past states, and the web console. These and prove-every start services as root.
#sql: 127.0.0.1:5433
#console-listen: 127.0.0.1:8430

# Fetches WAL that the primary has removed from your own archive, which the user everpage must be able to read.
#restore-command: pgbackrest --stanza=main archive-get %f %p

# Limits on the history and the space on the local disk, which require an object store. By default all history stays there.
#local-history: 24h
#disk-budget: 50GB
