#!/usr/bin/env bash
# container.sh [PART…]   build the images, and run them by the commands of docs/containers.md. The parts are:
#
#   node         the small image under Podman
#   compose      deploy/compose, by Docker Compose on Podman
#   primary      deploy/compose/primary, likewise
#   kubernetes   deploy/kubernetes, on a real Kubernetes of three nodes
#
# All servers are in namespaces of their own, and end with them. BINARY=FILE puts a static build into the images instead
# of compiling there. PULL=yes uses the real base images instead of the stand-ins of container/images.sh.
set -euo pipefail
. "$(dirname "$0")/machine.sh"
patience=180 # a pod may have to wait until DNS forgets an address
for file in tools images room node compose compose-restore kubernetes-servers kubernetes primary; do . "deploy/test/package/container/$file.sh"; done

[ $# != 0 ] || set -- node compose primary kubernetes
for part; do
	declare -F "test_$part" >/dev/null || fail "there is no part '$part': use node, compose, primary or kubernetes"
done
programs
bases
build_images
room
for part; do "test_$part"; done
step "done"
