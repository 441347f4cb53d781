"""Writes the image busybox:1 and broken variants of it to the storage of a docker-registry: busybox.py DIRECTORY"""

import gzip
import hashlib
import io
import json
import struct
import subprocess
import sys
import tarfile
from pathlib import Path

STORAGE = Path(sys.argv[1], "docker/registry/v2")
REPOSITORY = STORAGE / "repositories/busybox"
MEDIA = "application/vnd.oci.image."
PROCESS = {
    "Entrypoint": ["entrypoint"],
    "Cmd": ["serve"],
    "Env": ["PATH=/bin", "FROM=image", "GREETING=hello"],
    "User": "app",
    "WorkingDir": "/srv",
    "Volumes": {"/srv": {}, "/srv2": {}},
    "StopSignal": "SIGUSR1",
}
ENTRYPOINT = b"""#!/bin/sh
echo "pid $$ in $PWD, home $HOME, $GREETING from $FROM, $(id)" > /dev/stdout
exec "$@"
"""
SERVE = b"""#!/bin/sh
trap 'echo got SIGUSR1; exit 7' USR1
httpd -f -vv -p 80 &
wait
"""
# Checks what the layers below must result in.
CHECK = b"""#!/bin/sh -ex
cd /layers
[ "$(echo * opaque/* opaque/*/*)" = "device hard opaque out owned was-directory was-file opaque/sub opaque/sub/new" ]
[ -f was-directory -a -d was-file -a hard -ef owned -a -c device -a -f /through-link ]
[ "$(stat -c '%u %g %a %Y' owned)" = "7 8 4750 1000" ]
/bin/grep -q 'CapEff.*2000$' /proc/self/status
echo the layers are applied
"""


def entry(name, data=b"", **fields):
    info = tarfile.TarInfo(name)
    for key, value in {"size": len(data), "mode": 0o755, **fields}.items():
        setattr(info, key, value)
    return info, io.BytesIO(data)


def directory(name, **fields):
    return entry(name, type=tarfile.DIRTYPE, **fields)


def link(name, target, kind=tarfile.SYMTYPE):
    return entry(name, type=kind, linkname=target)


def tar(*entries):
    output = io.BytesIO()
    with tarfile.open(fileobj=output, mode="w") as archive:
        for it in entries:
            archive.addfile(*it)
    return output.getvalue()


def gzipped(data):
    return gzip.compress(data, 1, mtime=0)


def zstd(data):
    """Two frames of one raw block, each followed by a skippable frame (RFC 8878)."""
    head, skippable = bytes.fromhex("28b52ffd0038"), bytes.fromhex("502a4d180100000000")
    return b"".join(head + (len(it) << 3 | 1).to_bytes(3, "little") + it + skippable for it in (data[:700], data[700:]))


def write(path, data):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(data)


def blob(kind, data, stored=None, links="_layers"):
    digest = hashlib.sha256(data).hexdigest()
    write(STORAGE / f"blobs/sha256/{digest[:2]}/{digest}/data", stored or data)
    write(REPOSITORY / f"{links}/sha256/{digest}/link", f"sha256:{digest}".encode())
    return {"mediaType": MEDIA + kind, "digest": f"sha256:{digest}", "size": len(data)}


def image(tag, *layers, stored=None, **process):
    config = {"os": "linux", "architecture": "amd64", "config": PROCESS | process}
    manifest = {
        "schemaVersion": 2,
        "mediaType": MEDIA + "manifest.v1+json",
        "config": blob("config.v1+json", json.dumps(config).encode()),
        "layers": [blob("layer.v1.tar" + {0x1F: "+gzip", 0x28: "+zstd"}.get(it[0], ""), it, stored) for it in layers],
    }
    digest = blob("manifest.v1+json", json.dumps(manifest).encode(), links="_manifests/revisions")["digest"]
    write(REPOSITORY / f"_manifests/tags/{tag}/current/link", digest.encode())


busybox = Path("/bin/busybox").read_bytes()
applets = set(subprocess.check_output(["/bin/busybox", "--list"], text=True).split()) - {"busybox"}
net_raw = {"SCHILY.xattr.security.capability": struct.pack("<5I", 0x2000001, 0x2000, 0, 0, 0).decode()}
base = tar(
    directory("./"),
    directory("tmp", mode=0o1777),
    entry("bin/busybox", busybox, pax_headers=net_raw),
    *(link(f"bin/{it}", "busybox") for it in sorted(applets)),
    entry("etc/passwd", b"root:x:0:0::/root:/bin/sh\napp:x:1000:1000::/app:/bin/sh\n"),
    entry("etc/group", b"root:x:0:\nstaff:x:50:other,app\napp:x:1000:\n"),
    *(entry(f"layers/{it}") for it in ["gone/file", "opaque/old", "opaque/sub/old", "was-file", "was-directory/file"]),
    entry("layers/owned", uid=7, gid=8, mode=0o4750, mtime=1000),
    link("layers/out", "../../../.."),
)
changes = tar(
    *(entry(f"layers/{it}") for it in [".wh.gone", "opaque/sub/new", "opaque/.wh..wh..opq", "was-directory"]),
    directory("layers/was-file"),
    link("layers/hard", "layers/owned", tarfile.LNKTYPE),
    entry("layers/device", type=tarfile.CHRTYPE, devmajor=1, devminor=3),
    entry("layers/out/through-link"),
)
# An ELF program that exits with the error number of socket(AF_VSOCK, SOCK_STREAM, 0).
open_vsock = (
    struct.pack("<16s2HI3QI6H", b"\x7fELF\2\1\1", 2, 62, 1, 0x400078, 64, 0, 0, 64, 56, 1, 0, 0, 0)
    + struct.pack("<2I6Q", 1, 5, 0, 0x400000, 0, 141, 141, 4096)
    + bytes.fromhex("6a2958 6a285f 6a015e 31d2 0f05 f7d8 97 6a3c58 0f05")
)
application = tar(
    entry("bin/open-vsock", open_vsock),
    entry("bin/entrypoint", ENTRYPOINT),
    entry("bin/serve", SERVE),
    entry("bin/check-layers", CHECK),
    entry("script", Path(__file__).with_name("script.sh").read_bytes()),
    directory("srv", uid=1000, gid=1000),
    entry("srv/index.html", b"hello from busybox\n"),
)
image("1", gzipped(base), zstd(changes), application)
image("checked", base, application, Healthcheck={"Test": ["CMD-SHELL", "test ! -e /tmp/ill"], "Retries": 1})
image("cut-tar", base[:100_000])
image("cut-gzip", changes[:512], gzipped(base)[:100_000])
image("cut-zstd", zstd(application)[:2000])
image("wrong-digest", tar(entry("honest")), stored=tar(entry("forged")))
image("not-tar", busybox)
huge, _ = entry("name", type=tarfile.GNUTYPE_LONGNAME, size=1 << 28)
image("huge-header", gzipped(huge.tobuf()) + gzipped(bytes(1 << 20)) * 256)
# Each block of four bytes stands for 128 KiB of zeros.
zeros = bytes.fromhex("28b52ffd0038") + bytes.fromhex("02001000") * (1 << 20) + bytes.fromhex("010000")
image("long-trailer", zstd(bytes(1024)) + zeros, base, application)
sparse = bytearray(entry("sparse", type=tarfile.GNUTYPE_SPARSE)[0].tobuf(tarfile.GNU_FORMAT))
sparse[386:410] = b"%012o%012o" % (1 << 35, 0)
sparse[483:495] = b"%012o" % (1 << 35)
sparse[148:156] = b"%06o\0 " % tarfile.calc_chksums(sparse)[0]
image("huge-sparse", bytes(sparse))
image("escape", tar(entry("a/../../init")), base)
image("escape-link", tar(link("init", "../../init", tarfile.LNKTYPE)))
image("escape-symlink", tar(link("out", "../.."), link("stolen", "out/init", tarfile.LNKTYPE)))
image("escape-whiteout", tar(entry(".wh...")))
image("link-loop", tar(link("loop", "loop"), entry("loop/file")))
