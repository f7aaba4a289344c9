"""Fills a directory with every kind of file and attribute that a copy must keep.

    every_kind_of_file.py DIRECTORY
"""

import os
import pathlib
import stat
import struct
import sys

os.makedirs(sys.argv[1], exist_ok=True)
os.chdir(sys.argv[1])
ANYONE = 0xFFFFFFFF
# The owner, user 70, the group, the mask and the others, in the kernel's format.
ENTRIES = [(1, 6, ANYONE), (2, 4, 70), (4, 0, ANYONE), (16, 4, ANYONE), (32, 0, ANYONE)]
ACL = struct.pack("<I", 2) + b"".join(struct.pack("<HHI", *entry) for entry in ENTRIES)
CAPABILITY = struct.pack("<5I", 0x02000001, 1 << 10, 0, 0, 0)

for name in ["empty", "shared/inner", "layer"]:
    os.makedirs(name)
for name in ["plain", "program", "private", "shared/report", "long-" + "n" * 150, "ünï code\n"]:
    pathlib.Path(name).write_text(name)
with open("sparse", "wb") as file:
    file.seek(5 << 20)
    file.write(b"middle")
    file.truncate(20 << 20)
os.link("plain", "shared/second-name")
os.symlink("../nowhere", "link")
os.link("link", "shared/second-link", follow_symlinks=False)
os.mknod("socket", stat.S_IFSOCK | 0o660)
os.link("socket", "shared/second-socket")
os.mkfifo("pipe")
os.link("pipe", "shared/second-pipe")
os.mknod("device", stat.S_IFCHR | 0o600, os.makedev(1, 3))

os.chown("private", 999, 998)
os.chown("link", 999, 998, follow_symlinks=False)
os.chown("socket", 999, 998)
os.chmod("private", 0o600)
os.chmod("program", 0o4755)
os.chmod("shared", 0o3775)
for name, key, value in [
    ("plain", "user.content-type", b"image/png"),
    ("plain", "user.binary", b"\0\n\xff="),
    ("plain", "user.a=b%", b"1"),
    ("layer", "user.overlay.opaque", b"y"),
    ("layer", "trusted.origin", b"a"),
    ("link", "trusted.origin", b"b"),
    ("private", "security.NTACL", b"\x04\0"),
    ("program", "security.capability", CAPABILITY),
    ("shared/report", "system.posix_acl_access", ACL),
    ("shared", "system.posix_acl_default", ACL),
]:
    os.setxattr(name, key, value, follow_symlinks=False)
for name in ["plain", "link", "shared", "."]:
    os.utime(name, ns=(1_600_000_000_123_456_789,) * 2, follow_symlinks=False)
os.utime("program", ns=(-315_619_200_250_000_000,) * 2)
# The year 2300, which does not fit into 64 bits of nanoseconds.
for name in ["private", "layer"]:
    os.utime(name, (10_413_792_000,) * 2)
