"""Encrypts the key files of a test's restic repositories again, with the lowest cost of scrypt.

restic tunes scrypt to half a second, has no option for it, and runs it in every command.
Usage: cheap_keys.py TARGET RECOVERY-FILE
"""

import hashlib
import hmac
import json
import subprocess
import sys
from base64 import b64decode, b64encode
from pathlib import Path


def openssl(line, data):
    return subprocess.check_output(["openssl", *line.split()], input=data)


def derive(password, file):
    cost = {"n": file["N"], "r": file["r"], "p": file["p"]}
    return hashlib.scrypt(password, salt=b64decode(file["salt"]), maxmem=1 << 30, **cost)


def crypt(key, nonce, data):
    return openssl(f"enc -aes-256-ctr -K {key[:32].hex()} -iv {nonce.hex()}", data)


def sign(key, nonce, data):
    pad = openssl(f"enc -aes-128-ecb -nopad -K {key[32:48].hex()}", nonce)
    return openssl(f"mac -binary -macopt hexkey:{(key[48:] + pad).hex()} poly1305", data)


def rewrite(path, passwords):
    file = json.loads(path.read_bytes())
    if file["N"] == 2:
        return

    data = b64decode(file["data"])
    nonce, sealed, tag = data[:16], data[16:-16], data[-16:]
    keys = ((password, derive(password, file)) for password in passwords)
    password, old = next(pair for pair in keys if sign(pair[1], nonce, sealed) == tag)

    file.update(N=2, r=1, p=1)
    new = derive(password, file)
    sealed = crypt(new, nonce, crypt(old, nonce, sealed))
    file["data"] = b64encode(nonce + sealed + sign(new, nonce, sealed)).decode()

    text = json.dumps(file).encode()
    path.with_name(hashlib.sha256(text).hexdigest()).write_bytes(text)
    path.unlink()


target = Path(sys.argv[1])
recovery_key = json.loads(Path(sys.argv[2]).read_bytes())["key"].encode()
for path in list(target.glob("**/keys/" + "?" * 64)):
    repository = bytes(path.parent.parent.relative_to(target))
    rewrite(path, [hmac.digest(recovery_key, repository, "sha256").hex().encode(), recovery_key])
