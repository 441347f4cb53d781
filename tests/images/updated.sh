#!/bin/sh
# Makes a second revision of the pgagent image of the OCI layout $1. Run it in an empty directory, where it leaves "oci".
set -eu
cp -r "$1" oci
umoci config --image oci:pgagent --config.env REVISION=second
