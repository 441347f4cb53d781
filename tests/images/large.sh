#!/bin/sh
# Builds the image "large": a web server and 1 GB in 50,000 files. Run it in an empty directory, where it leaves the OCI
# layout "oci".
set -eu
. "$(dirname "$0")/minimal.sh"
umoci init --layout oci
install -D /bin/busybox root/bin/httpd
echo hello from a large image > root/index.html
for folder in $(seq 100); do
    mkdir root/$folder
    yes "a line of folder $folder" | head -c 10000000 | split -b 20000 -a 3 - root/$folder/
done
finish large --config.cmd httpd --config.cmd=-f
