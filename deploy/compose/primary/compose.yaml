# A node, and a database that lives on it. docs/containers.md has the commands that start them.
name: everpage-primary

x-image: &image
  image: everpage:postgres
  user: root

services:
  everpage:
    <<: *image
    build:
      context: ../../.. # a checkout of Everpage
      dockerfile: deploy/Dockerfile
      target: postgres
      args:
        POSTGRES_IMAGE: ${POSTGRES_IMAGE:-postgres:18-trixie}
    restart: unless-stopped
    hostname: everpage
    command:
      - serve
      - --data=/var/lib/everpage
      - --node=node1
      - --listen=0.0.0.0:5430
      - --advertise=everpage
      # The node and this store have the only copies of most pages. For real data, use a bucket elsewhere.
      - --store=file:///var/lib/everpage-store
    healthcheck:
      test: [CMD, everpage, status, --timeout, 5s]
      interval: 2s
      start_period: 10m
    volumes:
      - history:/var/lib/everpage
      - store:/var/lib/everpage-store
    stop_grace_period: 1m

  # This makes the token once, with which db can run the primary and do nothing else.
  token:
    <<: *image
    pull_policy: never
    depends_on:
      everpage: {condition: service_healthy}
    network_mode: service:everpage # where the node admits root without a certificate
    entrypoint: [sh, -c, 'umask 077; cd /etc/everpage; test -s primary.token || everpage cert token db >primary.token']
    command: []
    healthcheck: {disable: true}
    volumes: ["token:/etc/everpage"]

  db:
    <<: *image
    pull_policy: never
    depends_on:
      token: {condition: service_completed_successfully}
    restart: unless-stopped
    hostname: db
    command:
      - primary
      - /var/lib/everpage-primary
      - --disk=1GB
      - --create
      - --password-file=/run/secrets/postgres
      - --advertise=db:5432
      - --http=:8008
      - --server=everpage:5430
      - --token-file=/etc/everpage/primary.token
    # A mount requires these. With them, treat root in this container as root on the host.
    devices: [/dev/fuse]
    cap_add: [SYS_ADMIN]
    security_opt: [apparmor=unconfined]
    secrets: [postgres]
    ports: ["127.0.0.1:5432:5432"]
    healthcheck:
      test: # the image has no curl
        - CMD
        - bash
        - -c
        - exec 3<>/dev/tcp/127.0.0.1/8008 && printf 'GET /primary HTTP/1.0\r\n\r\n' >&3 && grep -q '^HTTP/1.0 200' <&3
      interval: 2s
      start_period: 5m
    volumes:
      - cache:/var/lib/everpage-primary # deleting it loses no confirmed commit
      - token:/etc/everpage:ro
    shm_size: 256mb
    stop_grace_period: 5m

secrets:
  postgres: {file: ./postgres.secret}

volumes:
  history:
  store:
  token:
  cache:
