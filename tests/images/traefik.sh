#!/bin/sh
# Builds the image traefik from the program on the PATH. Run it in an empty directory, where it leaves the OCI
# layout "oci".
set -eu
. "$(dirname "$0")/minimal.sh"
umoci init --layout oci
install -D "$(command -v traefik)" root/bin/traefik
install -D /lib64/ld-linux-x86-64.so.2 root/lib64/ld-linux-x86-64.so.2
finish traefik --config.entrypoint traefik
