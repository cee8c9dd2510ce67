# images.sh: the images of deploy/Dockerfile, and stand-ins for those that it builds on.
#
# The stand-ins are made of Debian 12's packages, so the test needs no registry. They cannot show that the real tags
# exist, or how the official image's own entrypoint, PostgreSQL build and Debian release behave.
store=$cache/stand-ins
postgres_image=localhost/postgres
if [ -n "${PULL:-}" ]; then
	store=$cache/pulled
	postgres_image=docker.io/library/$(sed -n 's/.*{POSTGRES_IMAGE:-\(.*\)}/\1/p' deploy/compose/compose.yaml)
fi

image() { unshare --mount "${podman[@]}" --root "$store" --runroot "$store.run" "$@" >"$work/log" 2>&1; }
build() { image build --format docker --pull=never --layers=false --network host "$@" || fail "podman build: $(tail -20 "$work/log")"; }

bases() {
	local go static
	{ read -r go && read -r static; } < <(sed -n '/ AS postgres$/d; s/^FROM \([^ ]*\).*/\1/p' deploy/Dockerfile)
	if [ -n "${PULL:-}" ]; then
		image pull "docker.io/library/$go" "$static" "$postgres_image" || fail "podman pull: $(tail "$work/log")"
	fi
	if ! image image exists "$go"; then
		step "make an image like $go"
		debootstrap --variant=minbase --include=gcc,libc6-dev,git,ca-certificates,tzdata bookworm "$work/debian" >"$work/log" || fail "debootstrap: $(tail "$work/log")"
		tar -c -C "$work/debian" . | image import --change "ENV PATH=/usr/local/go/bin:$PATH" - "docker.io/library/$go" || fail "podman import: $(tail "$work/log")"
		rm -rf "$work/debian"
	fi
	image image exists "$static" || build --tag "$static" - <<END
FROM $go AS debian
RUN useradd --uid 65532 --create-home nonroot && mkdir -p /static/etc/ssl/certs /static/usr/share && cp -a /tmp /static/ && cp /etc/passwd /etc/group /static/etc/ && \
	cp /etc/ssl/certs/ca-certificates.crt /static/etc/ssl/certs/ && cp -r /usr/share/zoneinfo /static/usr/share/
FROM scratch
COPY --from=debian /static /
USER 65532
END
	image image exists localhost/pause || build --tag localhost/pause - <<END
FROM $go AS c
RUN echo 'int main(void) { for (;;) pause(); }' | gcc -include unistd.h -xc -static -o /pause -
FROM scratch
COPY --from=c /pause /
ENTRYPOINT ["/pause"]
END
	image image exists "$postgres_image" || postgres_stand_in "$go"
}

# postgres_stand_in DEBIAN has what the official image is known for: its account, locale, variables, volume and signal.
postgres_stand_in() {
	step "make an image like the official PostgreSQL image"
	build --tag "$postgres_image" --file - deploy/test/package/container <<END
FROM $1
RUN useradd --system --user-group --uid 999 --home-dir /var/lib/postgresql postgres && \
	apt-get update && apt-get install -y --no-install-recommends postgresql-15 locales && pg_dropcluster 15 main && \
	localedef -i en_US -f UTF-8 en_US.UTF-8 && apt-get purge -y --auto-remove gcc libc6-dev git && apt-get clean && rm -r /var/lib/apt/lists/*
ENV LANG=en_US.utf8 PG_MAJOR=15 PGDATA=/var/lib/postgresql/15/docker PATH=/usr/sbin:/usr/bin:/sbin:/bin:/usr/lib/postgresql/15/bin
COPY postgres-entrypoint.sh /
VOLUME /var/lib/postgresql
STOPSIGNAL SIGINT
ENTRYPOINT ["bash", "/postgres-entrypoint.sh"]
CMD ["postgres"]
END
}

# compose_build QUERY reads the section "build" of the Compose file.
compose_build() {
	POSTGRES_IMAGE=$postgres_image "$tools/bin/docker-compose" --project-directory "$work/source/deploy/compose" config --format json |
		"$tools/bin/jq" -r ".services.everpage.build | $1"
}

# build_images leaves all images in the archive $work/images.
build_images() {
	step "build the images"
	git -c advice.detachedHead=false clone --quiet . "$work/source"
	git ls-files -z | xargs -0 cp --parents -t "$work/source"
	# The machine's Go, its caches and its settings are only lent to the build. An image to publish is also optimised by the profile, which takes longer.
	printf 'GOPROXY=%s\nGOFLAGS=-pgo=off\n' "$(go env GOPROXY)" >"$work/env"
	local lent=(--volume "$work/env:/root/.config/go/env:ro" --volume /etc/ssl/certs:/etc/ssl/certs:ro --volume "$(go env GOROOT):/usr/local/go:ro"
		--volume "$(go env GOCACHE):/root/.cache/go-build" --volume "$(go env GOMODCACHE):/go/pkg/mod")
	local context dockerfile stage
	context=$(compose_build .context)
	dockerfile=$context/$(compose_build .dockerfile)
	if [ -n "${BINARY:-}" ]; then
		stage=$work/stage
		mkdir -p "$stage/dirs/var/lib/everpage"
		cp "$BINARY" "$stage/everpage"
	else
		stage=container-image://localhost/compiled
		build --file "$dockerfile" --target build --tag localhost/compiled "${lent[@]}" "$context"
	fi
	local names=(docker.io/library/{everpage:latest,everpage:postgres,everpage-everpage}) # the last is Compose's
	build --file "$dockerfile" --build-context "build=$stage" --tag "${names[0]}" "$context"
	build --file "$dockerfile" --build-context "build=$stage" --tag "${names[1]}" --tag "${names[2]}" \
		--target "$(compose_build .target)" --build-arg "POSTGRES_IMAGE=$(compose_build .args.POSTGRES_IMAGE)" "$context"
	image save --multi-image-archive --output "$work/images" "${names[@]}" "$postgres_image" localhost/pause || fail "podman save: $(cat "$work/log")"
	image rmi --ignore "${names[@]}" localhost/compiled
}
