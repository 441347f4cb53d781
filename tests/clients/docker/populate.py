"""Fills a directory with files of every kind and attribute that a move must keep: populate.py DIRECTORY"""

import os
import socket
import stat
import struct
import sys
from pathlib import Path

NO_ID = 0xFFFFFFFF
# u::rwx, u:4242:r-x, g::r--, m::r-x, o::---, as Linux stores it.
ACL_ENTRIES = [(1, 7, NO_ID), (2, 5, 4242), (4, 4, NO_ID), (16, 5, NO_ID), (32, 0, NO_ID)]
ACL = struct.pack("<I", 2) + b"".join(struct.pack("<HHI", *entry) for entry in ACL_ENTRIES)
CAP_NET_RAW = struct.pack("<5I", 0x2000001, 0x2000, 0, 0, 0)

os.chdir(sys.argv[1])
os.makedirs("private/empty")
for name in ["setuid", "capable", "acl", "private/file", ".hidden", "a b*\n\udcff"]:
    Path(name).write_bytes(os.urandom(100))
with open("sparse", "wb") as file:
    file.seek(512 << 10)
    file.write(b"end")

os.link("setuid", "private/hard-link")
os.symlink("/nowhere", "link")
os.mkfifo("fifo")
os.mknod("device", stat.S_IFCHR | 0o600, os.makedev(1, 3))
socket.socket(socket.AF_UNIX).bind("socket")

# A change of the owner clears the setuid bit and the capabilities, so it comes first.
for name in [".", "setuid", "capable", "link", "private"]:
    os.lchown(name, 999, 70000)
for name, mode in [(".", 0o3775), ("setuid", 0o6751), ("private", 0o700), ("private/file", 0)]:
    os.chmod(name, mode)

os.setxattr("capable", "security.capability", CAP_NET_RAW)
os.setxattr("acl", "system.posix_acl_access", ACL)
os.setxattr("private", "system.posix_acl_default", ACL)
os.setxattr(".", "user.binary", bytes(range(256)))
os.setxattr("link", "trusted.note", b"only for root", follow_symlinks=False)

for name in ["link", "private", "sparse"]:
    os.utime(name, ns=(0, 1_000_000_000_123_456_789), follow_symlinks=False)
