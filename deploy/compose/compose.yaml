# PostgreSQL, and Everpage beside it. docs/containers.md has the commands that start them.
#
# To use this for your own database:
# 1. Copy the services everpage and restore, the secret replicator, and the volumes history, copies and socket into your
#    own Compose file.
# 2. Set context to your checkout of Everpage, and POSTGRES_IMAGE to your database's image. Put the name of its service
#    into --attach-primary and --compose-service.
# 3. Mount socket in your database's service, and give restore the same volumes as that. Without socket, a restore
#    refuses after a kill until you remove postmaster.pid. Set PGDATA for restore only if your database sets it.
# 4. Enable the lines for an object store, and put its keys into store.secret, in the format of ~/.aws/credentials.
# 5. Start the service, prepare the primary as in the guide, and run "everpage doctor" in the container.
#
# If you publish the console on another port, such as 9000, add --console-host=127.0.0.1:9000 to the node's command. If
# you move the SQL endpoint, give its published address to "branch url" with --endpoint.
name: everpage

# Both services use this image, so that copies have the libraries and extensions of the primary. It must be based on Debian.
x-postgres-image: &postgres-image ${POSTGRES_IMAGE:-postgres:18-trixie}

services:
  db:
    image: *postgres-image
    restart: unless-stopped
    environment:
      POSTGRES_DB: shop
      POSTGRES_PASSWORD_FILE: /run/secrets/postgres
      PGDATA: &pgdata /var/lib/postgresql/pgdata # inside the volume with every major version
    secrets: [postgres]
    volumes: &db-volumes
      - db:/var/lib/postgresql
      - socket:/var/run/postgresql # by which a restore tells a running server from one that was killed
    healthcheck:
      test: [CMD, pg_isready, --host=127.0.0.1, --username=postgres]
      interval: 5s
      start_period: 5m

  everpage:
    build:
      context: ../.. # a checkout of Everpage
      dockerfile: deploy/Dockerfile
      target: postgres
      args:
        POSTGRES_IMAGE: *postgres-image
    restart: unless-stopped
    hostname: everpage
    user: root # so that copies can run as postgres, which cannot read the node's files
    command:
      - serve
      - --data=/var/lib/everpage
      - --node=node1
      - --attach-primary=postgresql://replicator@db/postgres
      - --attach-password-file=/run/secrets/replicator
      - --attach-retention=7d
      - --local-roles=postgres=reader:default # for the service restore
      - --prove-every=1d
      - --sql=0.0.0.0:5433
      - --console-listen=0.0.0.0:8430
      # Without an object store, the history is lost with this machine.
      # - --store=s3://BUCKET/everpage
      # - --store-credentials-file=/run/secrets/store
      # - --verify-every=7d
    environment:
      EVERPAGE_ACCEPT_RISK: no-sandbox,no-fuse # so that doctor does not warn of the default privileges
    secrets:
      - replicator
      # - store
    ports:
      - 127.0.0.1:5433:5433 # branches, and SQL on the past
      - 127.0.0.1:8430:8430 # the console, which has no TLS here
    volumes:
      - history:/var/lib/everpage
      - copies:/var/lib/everpage-clones
    shm_size: 256mb # for parallel queries on copies
    stop_grace_period: 1m

  # docker compose run --rm restore [--time TIME]
  # Restores the volume of db, and keeps what was in it: beside PGDATA, or inside it if postgres cannot move PGDATA, as
  # with the official image's defaults. The profile keeps "docker compose up" from running this.
  restore:
    profiles: [restore]
    image: ${COMPOSE_PROJECT_NAME}-everpage # as built for that service
    pull_policy: never
    depends_on:
      everpage: {condition: service_healthy}
    network_mode: service:everpage # where the node admits postgres without a certificate
    user: postgres
    environment:
      PGDATA: *pgdata
    volumes: *db-volumes
    entrypoint: [sh, -c, 'exec everpage restore "$$PGDATA" --in-place --replace --compose-service db "$$@"', restore]
    command: []
    healthcheck: {disable: true}

secrets:
  postgres: {file: ./postgres.secret}
  replicator: {file: ./replicator.secret}
  # store: {file: ./store.secret}

volumes:
  db:
  socket:
  history:
  copies:
