#!/bin/sh
# Usage, in a new mount namespace and in the checkout: fixed-paths.sh TARGET_DIRECTORY COMMAND...
#
# Runs a command with the sources, the toolchain and cargo's directories at the same paths on every host.
# --remap-path-prefix would not do: paths also reach generated code, and cargo's hash of a dependency outside the workspace.
set -eu

# Debian has this directory, and keeps nothing in it.
base=/var/opt
bind() {
    mkdir -p "$1" "$base/$2"
    mount --rbind "$1" "$base/$2"
}
mount -t tmpfs tmpfs $base
bind . rayos
bind "$1" target
bind "${CARGO_HOME:-$HOME/.cargo}" cargo
bind "$(rustc --print sysroot)" rust
shift

# With the component rust-src, the compiler would record other paths for the standard library.
if [ -d $base/rust/lib/rustlib/src ]; then
    mount -t tmpfs tmpfs $base/rust/lib/rustlib/src
fi

# These change the output. Settings for the network stay.
for name in $(env | grep -Eo '^(RUST(C|FLAGS)|CARGO_(BUILD|ENCODED|INCREMENTAL|PROFILE|TARGET)|LD_LIBRARY_PATH)\w*'); do
    unset "$name"
done
export CARGO=$base/rust/bin/cargo
export CARGO_HOME=$base/cargo
export CARGO_MANIFEST_DIR=$base/rayos/xtask
export CARGO_TARGET_DIR=$base/target
export PATH="$base/rust/bin:$PATH"
# An initramfs records the link counts of directories, which depend on the file system.
export TMPDIR=$base
cd $base/rayos
umask 022
exec "$@"
