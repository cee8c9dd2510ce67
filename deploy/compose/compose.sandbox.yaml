# To use this file, write COMPOSE_FILE=compose.yaml:compose.sandbox.yaml into .env, and run: docker compose up --wait
#
# Lets Everpage run its copies in namespaces, which developers' branches require, and mount them instead of
# writing them to disk. With these privileges, treat root in the container as root on the host.
services:
  everpage:
    environment:
      EVERPAGE_ACCEPT_RISK: ""
    devices: [/dev/fuse]
    cap_add: [SYS_ADMIN, NET_ADMIN]
    security_opt: [apparmor=unconfined, seccomp=unconfined]
