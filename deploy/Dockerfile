# An image for everything, built on the Debian-based image that your PostgreSQL runs in:
#   docker build -f deploy/Dockerfile --target postgres --build-arg POSTGRES_IMAGE=postgres:18-trixie -t everpage:postgres .
# A small image for a node and the commands that need no PostgreSQL server:
#   docker build -f deploy/Dockerfile -t everpage .
# docs/containers.md says how to run the first with Compose and on Kubernetes. For a node alone:
#   docker run -d --name everpage -v everpage:/var/lib/everpage --network host everpage
#
# Both run the node as user 65532. Commands that start a PostgreSQL server must run as root, so that the server can run
# as postgres and stay out of the node's files: "docker exec -u root NAME everpage undo 4711". With the SQL endpoint or
# the console, run the whole container as root. For an import, postgres must be able to read the backup and the archive.
#
# /var/lib/everpage has the history and the node's keys. If /var/lib/everpage-clones is lost, so is what was written to
# clones; the nodes keep what was committed on branches.
ARG PG_MAJOR=18
ARG POSTGRES_IMAGE=postgres:${PG_MAJOR}-trixie
FROM golang:1.27-bookworm AS build
WORKDIR /src
COPY go.mod go.sum ./
RUN go mod download
COPY . .
RUN deploy/package/binary.sh /everpage && mkdir -p /dirs/var/lib/everpage

FROM ${POSTGRES_IMAGE} AS postgres
# Further Debian packages, such as the backup tool for an import.
ARG PACKAGES=pgbackrest
USER root
RUN command -v apt-get >/dev/null && id postgres >/dev/null || \
	{ echo "POSTGRES_IMAGE must be based on Debian, and have the account postgres" >&2; exit 1; }
# The node has the user ID of the default image, so the two can use the same volume.
RUN apt-get update && apt-get install -y --no-install-recommends --no-upgrade ca-certificates tini $PACKAGES && \
	rm -rf /var/lib/apt/lists/* && groupadd --gid 65532 everpage && \
	useradd --uid 65532 --gid 65532 --home-dir /var/lib/everpage everpage && \
	install -d -o everpage -g everpage /var/lib/everpage && install -d /var/lib/everpage-clones
COPY --from=build /everpage /usr/bin/everpage
USER 65532
VOLUME /var/lib/everpage /var/lib/everpage-clones
EXPOSE 5430 5431 5432 5433 5480 5481 5481/udp 8430
STOPSIGNAL SIGTERM
HEALTHCHECK --start-period=10m CMD ["everpage", "status", "--timeout", "5s"]
# tini reaps the processes of clones, which outlive the commands that start them.
ENTRYPOINT ["tini", "--", "everpage"]
CMD ["serve", "--data", "/var/lib/everpage"]

# The last stage is the default target.
FROM gcr.io/distroless/static-debian12:nonroot
COPY --from=build /everpage /usr/bin/everpage
COPY --from=build --chown=nonroot:nonroot /dirs/ /
VOLUME /var/lib/everpage
EXPOSE 5430 5431 5480 5481 5481/udp
HEALTHCHECK --start-period=10m CMD ["everpage", "status", "--timeout", "5s"]
ENTRYPOINT ["everpage"]
CMD ["serve", "--data", "/var/lib/everpage"]
