#!/bin/sh
# Usage: sign-update.sh DIRECTORY KEY_FILE
#
# Completes the files of `release --public-key`, with the same result as `release --update-key`.
# It uses OpenSSL in place of xtask, so that no code of a dependency runs where the key is.
set -eu

# An update begins with the signed fields of `UpdatePackage`, and their signature follows.
signed_bytes=160

scratch=$(mktemp -d)
trap 'rm -r "$scratch"' EXIT
# The PKCS #8 header of an Ed25519 key (RFC 8410, section 7).
printf '\060\056\002\001\000\060\005\006\003\053\145\160\004\042\004\040' >"$scratch/key"
cat "$2" >>"$scratch/key"
cd "$1"

openssl pkey -inform DER -in "$scratch/key" -pubout -outform DER -out "$scratch/public"
public=$(tail -c 32 "$scratch/public" | od -An -v -tx1 | tr -d ' \n')
if ! grep -qw "update-key=$public" rayos.cfg; then
    echo "the images do not trust this key; build them with --public-key $public" >&2
    exit 1
fi

head -c $signed_bytes rayos.update.unsigned >"$scratch/fields"
openssl pkeyutl -sign -rawin -keyform DER -inkey "$scratch/key" -in "$scratch/fields" -out "$scratch/signature"
mv rayos.update.unsigned rayos.update
dd if="$scratch/signature" of=rayos.update bs=1 seek=$signed_bytes conv=notrunc status=none
sed -i "s/.*  rayos\.update\.unsigned\$/$(sha256sum rayos.update)/" SHA256SUMS
