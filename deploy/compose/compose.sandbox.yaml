# To use this file, write COMPOSE_FILE=compose.yaml:compose.sandbox.yaml into .env, and run: docker compose up --wait
#
# Lets Everpage run clones and branches in namespaces, which developers' branches require, and mount them instead of
# writing them to disk. With these privileges, treat root in the container as root on the host.
#
# Mounting needs /dev/fuse and SYS_ADMIN, and the sandbox SYS_ADMIN and NET_ADMIN. The default AppArmor and seccomp
# profiles forbid mount and pivot_root. For "docker run", the options are:
#   --device /dev/fuse --cap-add SYS_ADMIN --cap-add NET_ADMIN --security-opt apparmor=unconfined --security-opt seccomp=unconfined
services:
  everpage:
    environment:
      EVERPAGE_ACCEPT_RISK: ""
    devices: [/dev/fuse]
    cap_add: [SYS_ADMIN, NET_ADMIN]
    security_opt: [apparmor=unconfined, seccomp=unconfined]
