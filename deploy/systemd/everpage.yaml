# Settings of this machine's node: the flags of "everpage serve --help", without their dashes.
# After a change: systemctl restart everpage

# To use another directory, allow the unit to write there: run "systemctl edit everpage" and add
# ReadWritePaths=/srv/everpage under [Service].
data: /var/lib/everpage

# In a cluster, each node needs a unique name and an address that the other nodes can reach.
#node: node1
#listen: 10.0.0.5:5430
#join: 10.0.0.6:5430

# The object store, which keeps a backup of all history and WAL.
#store: s3://bucket/prefix

# A limit on local disk space, which requires an object store. By default all history stays on the local disk.
#disk-budget: 50GB
