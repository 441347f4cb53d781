"""Prints a line with the contents and all attributes of each file below the given paths: manifest.py PATH..."""

import hashlib
import os
import stat
import sys

# The first name of each inode, which shows hard links without the inode's number.
first_names = {}


def describe(path, name):
    info = os.lstat(path)
    first_name = first_names.setdefault((info.st_dev, info.st_ino), name)
    fields = [name, stat.filemode(info.st_mode), info.st_uid, info.st_gid, info.st_mtime_ns, info.st_rdev, first_name]

    if stat.S_ISLNK(info.st_mode):
        fields.append(os.readlink(path))
    if stat.S_ISREG(info.st_mode):
        with open(path, "rb") as file:
            fields.append(hashlib.file_digest(file, "sha256").hexdigest())
        has_large_hole = info.st_size - 512 * info.st_blocks > 256 << 10
        fields.append("sparse" if has_large_hole else "dense")

    # These include the ACLs.
    for key in sorted(os.listxattr(path, follow_symlinks=False)):
        fields.append((key, os.getxattr(path, key, follow_symlinks=False)))
    print(ascii(fields))

    if stat.S_ISDIR(info.st_mode):
        for child in sorted(os.listdir(path)):
            describe(f"{path}/{child}", f"{name}/{child}")


for number, top in enumerate(sys.argv[1:]):
    describe(top, str(number))
