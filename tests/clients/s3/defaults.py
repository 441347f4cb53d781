"""Current S3 clients with their default options, over TLS: defaults.py WEB_PORT S3_PORT TLS_PORT SECRET AWSCLI SDK.

AWSCLI and SDK are the directories that pip and npm have filled. Runs in an empty directory.
"""
import base64
import os
import pathlib
import random
import shutil
import subprocess
import sys
import time
import urllib.request
import zlib

import boto3

WEB_PORT, S3_PORT, TLS_PORT, SECRET, AWSCLI, SDK = sys.argv[1:]
URL = f"https://127.0.0.1:{TLS_PORT}"
HERE = pathlib.Path.cwd()
CA = str(HERE / "ca.pem")

# The clients learn where the node is, whom to trust and who they are, and nothing else.
path = os.environ["PATH"]
os.environ.clear()
os.environ.update(
    PATH=path, HOME=str(HERE), AWS_ENDPOINT_URL=URL, AWS_REGION="us-east-1", AWS_ACCESS_KEY_ID="tester",
    AWS_SECRET_ACCESS_KEY=SECRET, RESTIC_PASSWORD="password", RCLONE_CONFIG_NODE_TYPE="s3",
    RCLONE_CONFIG_NODE_PROVIDER="Other", RCLONE_CONFIG_NODE_ENV_AUTH="true", RCLONE_CONFIG_NODE_ENDPOINT=URL)
urllib.request.urlretrieve(f"http://127.0.0.1:{WEB_PORT}/ca.pem", CA)
FILES = {"empty": b"", "a b+ü": b"text", "folder/data": random.randbytes(200_001)}
(HERE / "files/folder").mkdir(parents=True)
for name, data in FILES.items():
    (HERE / "files" / name).write_bytes(data)


def run(*words, **variables):
    return subprocess.check_output(words, env=dict(os.environ, **variables), text=True)


def expect_files(folder):
    assert {name: (HERE / folder / name).read_bytes() for name in FILES} == FILES


def restic():
    def call(url, *words):
        return run("restic", "--cacert", CA, "-r", f"s3:{url}/restic", *words)
    call(URL, "init")
    call(URL, "backup", "files")
    # Without TLS, restic signs each chunk; even a restore uploads a lock.
    call(f"http://127.0.0.1:{S3_PORT}", "restore", "latest", "--target", "restored")
    expect_files("restored/files")
    return run("restic", "version")


def rclone():
    def call(*words):
        return run("rclone", "-q", "--ca-cert", CA, *words)
    call("sync", "files", "node:rclone/first")
    call("move", "node:rclone/first", "node:rclone/second")
    call("copy", "node:rclone/second", "synced")
    expect_files("synced")
    call("purge", "node:rclone")
    assert "rclone" not in call("lsd", "node:")
    return call("version")


def aws():
    def call(*words):
        return run(sys.executable, "-m", "awscli", *words, PYTHONPATH=AWSCLI, AWS_CA_BUNDLE=CA)
    # The smallest size that is uploaded in two parts, and downloaded in two ranges.
    large = random.randbytes((8 << 20) + 1)
    shutil.copytree("files", "more")
    (HERE / "more/large").write_bytes(large)
    call("s3", "mb", "s3://aws")
    call("s3", "sync", "more", "s3://aws")
    call("s3", "sync", "s3://aws", "fetched")
    expect_files("fetched")
    assert (HERE / "fetched/large").read_bytes() == large
    return call("--version")


def python():
    s3, at, data = boto3.client("s3", verify=CA), dict(Bucket="boto3", Key="key"), FILES["folder/data"]
    s3.create_bucket(Bucket="boto3")
    s3.put_object(**at, Body=data)
    found = s3.get_object(**at)
    assert found["Body"].read() == data and "ContentEncoding" not in found
    assert base64.b64decode(found["ChecksumCRC32"]) == zlib.crc32(data).to_bytes(4, "big")
    assert s3.get_object(**at, Range="bytes=5-9")["Body"].read() == data[5:10]
    part = s3.get_object(Bucket="aws", Key="large", PartNumber=2)
    assert (len(part["Body"].read()), part["PartsCount"]) == (1, 2)
    assert s3.delete_objects(Bucket="boto3", Delete={"Objects": [{"Key": "key"}]})["Deleted"]
    return f"boto3 {boto3.__version__}"


def javascript():
    script = pathlib.Path(__file__).with_suffix(".cjs")
    return run("node", script, NODE_PATH=f"{SDK}/node_modules", NODE_EXTRA_CA_CERTS=CA)


for client in [restic, rclone, aws, python, javascript]:
    began = time.monotonic()
    print(f"{client().splitlines()[0]} passes in {time.monotonic() - began:.1f} s", flush=True)
