# Settings of this machine's node: the flags of "everpage serve --help", without their dashes.
# After a change: systemctl restart everpage

# Elsewhere, the unit must be allowed to write: "systemctl edit everpage" with [Service] and ReadWritePaths=/srv/everpage
data: /var/lib/everpage

# One node of several: each has a name, and listens where the others reach it.
#node: node1
#listen: 10.0.0.5:5430
#join: 10.0.0.6:5430

# A backup of all history and WAL.
#store: s3://bucket/prefix

# Without this, the node takes as much disk as history needs. It needs an object store.
#disk-budget: 50GB
