# docker build -f deploy/Dockerfile -t everpage .
# docker run -v everpage:/var/lib/everpage --network host everpage
# The image runs a node and the commands that need no PostgreSQL server. Run clones on a host that has PostgreSQL.
FROM golang:1.26-bookworm AS build
WORKDIR /src
COPY go.mod go.sum ./
RUN go mod download
COPY . .
RUN deploy/package/binary.sh /everpage && mkdir -p /dirs/var/lib/everpage

FROM gcr.io/distroless/static-debian12:nonroot
COPY --from=build /everpage /usr/bin/everpage
COPY --from=build --chown=nonroot:nonroot /dirs/ /
VOLUME /var/lib/everpage
EXPOSE 5430 5431 5480 5481 5481/udp
HEALTHCHECK --start-period=10m CMD ["everpage", "status", "--timeout", "5s"]
ENTRYPOINT ["everpage"]
CMD ["serve", "--data", "/var/lib/everpage"]
