# PostgreSQL, and Everpage beside it. docs/containers.md has the commands that start them.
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
      PGDATA: /var/lib/postgresql/pgdata # inside the volume with every major version
    secrets: [postgres]
    volumes:
      - db:/var/lib/postgresql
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
      - --prove-every=1d
      - --sql=0.0.0.0:5433
      - --console-listen=0.0.0.0:8430
      # Without an object store, the history is lost with this machine.
      # - --store=s3://BUCKET/everpage
      # - --store-credentials-file=/run/secrets/store
      # - --verify-every=7d
    environment:
      # This is --allow-no-sandbox for all commands in the container. With default privileges, a copy cannot be cut off
      # from the network, so its superusers and triggers can reach db. compose.sandbox.yaml is the isolated alternative.
      EVERPAGE_ALLOW_NO_SANDBOX: "true"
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

secrets:
  postgres: {file: ./postgres.secret}
  replicator: {file: ./replicator.secret}
  # store: {file: ./store.secret}

volumes:
  db:
  history:
  copies:
