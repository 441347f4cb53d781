"""Stock S3 clients against distributed storage: client.py PORT SECRET ACTION [MEBIBYTES]."""
import hashlib
import io
import pathlib
import random
import socket
import subprocess
import sys
import tempfile
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor

import boto3
from botocore.config import Config
from botocore.exceptions import ClientError

PORT, SECRET, ACTION = sys.argv[1:4]
ADDRESS = f"127.0.0.1:{PORT}"
MIB = 1 << 20


def connect(key="tester", secret=SECRET):
    config = Config(signature_version="s3v4", proxies={}, read_timeout=120, retries={"max_attempts": 2})
    return boto3.client("s3", "us-east-1", endpoint_url=f"http://{ADDRESS}", config=config,
                        aws_access_key_id=key, aws_secret_access_key=secret)


s3 = connect()


def refused(code, call, **arguments):
    try:
        call(**arguments)
    except ClientError as error:
        assert error.response["Error"]["Code"] == code, (code, error)
    else:
        raise AssertionError(f"no {code} for {arguments}")


def get(**arguments):
    return s3.get_object(**arguments)["Body"].read()


def objects(bucket):
    at = dict(bucket, Key="a key/with +%&<ü>")
    for size in [0, 1, 65536, 200_001]:
        data = random.randbytes(size)
        etag = s3.put_object(**at, Body=data, ContentType="text/x", Metadata={"colour": "red"})["ETag"]
        assert etag == f'"{hashlib.md5(data).hexdigest()}"' and get(**at) == data
    head = s3.head_object(**at)
    assert (head["ContentLength"], head["ContentType"], head["Metadata"]) == (size, "text/x", {"colour": "red"})
    for text, part in [("5-5", data[5:6]), ("65000-70000", data[65000:70001]), ("199999-", data[199999:]), ("-7", data[-7:])]:
        assert get(**at, Range=f"bytes={text}") == part
    refused("InvalidRange", get, **at, Range="bytes=200001-")
    refused("304", get, **at, IfNoneMatch=etag)
    refused("PreconditionFailed", get, **at, IfMatch='"other"')
    refused("NoSuchKey", get, **bucket, Key="absent")
    refused("NoSuchBucket", s3.put_object, Bucket="absent", Key="k", Body=data)
    refused("BadDigest", s3.put_object, **at, Body=b"x", ContentMD5="1B2M2Y8AsgTpgAmY7PhCfg==")
    refused("KeyTooLongError", get, **bucket, Key="k" * 1025)
    refused("NotImplemented", s3.put_object_acl, **at, ACL="private")
    refused("NotImplemented", s3.put_object, **at, ServerSideEncryption="AES256")
    refused("SignatureDoesNotMatch", connect(secret="wrong").delete_object, **at)
    refused("InvalidAccessKeyId", connect(key="nobody").delete_object, **at)
    forger = connect()
    forger.meta.events.register("before-send", lambda request, **_: setattr(request, "body", b"forged"))
    refused("XAmzContentSHA256Mismatch", forger.put_object, **at, Body=b"honest")
    browser = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    assert browser.open(s3.generate_presigned_url("get_object", at)).read() == data
    s3.copy_object(**bucket, Key="copy", CopySource=at)
    s3.delete_object(**at)
    assert get(**bucket, Key="copy") == data
    return data


def multipart(bucket, copied):
    at = dict(bucket, Key="parts")
    upload, other = (dict(at, UploadId=s3.create_multipart_upload(**at)["UploadId"]) for _ in range(2))
    assert len(s3.list_multipart_uploads(**bucket)["Uploads"]) == 2
    s3.abort_multipart_upload(**other)
    refused("NoSuchUpload", s3.upload_part, **other, PartNumber=1, Body=b"late")
    first = random.randbytes(5 * MIB + 1)
    s3.upload_part_copy(**upload, PartNumber=10, CopySource=dict(bucket, Key="copy"), CopySourceRange="bytes=3-99999")
    for data in [first[:70_001], first]:
        s3.upload_part(**upload, PartNumber=2, Body=data)
        parts = [{name: part[name] for name in ["PartNumber", "ETag"]} for part in s3.list_parts(**upload)["Parts"]]
        if data != first:
            refused("EntityTooSmall", s3.complete_multipart_upload, **upload, MultipartUpload={"Parts": parts})
    refused("InvalidPartOrder", s3.complete_multipart_upload, **upload, MultipartUpload={"Parts": parts[::-1]})
    assert s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts})["ETag"].endswith('-2"')
    assert get(**at, Range=f"bytes={5 * MIB - 1000}-") == first[-1001:] + copied[3:100_000]


def listings(bucket):
    keys = sorted(["copy", "parts"] + [f"d{number % 3}/ +&{number}" for number in range(12)])
    list(ThreadPoolExecutor(8).map(lambda key: s3.put_object(**bucket, Key=key, Body=b"x"), keys))
    for version in ["list_objects", "list_objects_v2"]:
        def listed(**arguments):
            return s3.get_paginator(version).paginate(**bucket, MaxKeys=2, **arguments).build_full_result()
        assert [it["Key"] for it in listed()["Contents"]] == keys
        assert [it["Prefix"] for it in listed(Delimiter="/")["CommonPrefixes"]] == ["d0/", "d1/", "d2/"]
        assert len(listed(Prefix="d1/ +")["Contents"]) == 4
    assert s3.delete_objects(**bucket, Delete={"Objects": [{"Key": keys[0], "VersionId": "old"}]})["Errors"]
    s3.head_object(**bucket, Key=keys[0])
    refused("BucketNotEmpty", s3.delete_bucket, **bucket)
    s3.delete_objects(**bucket, Delete={"Objects": [{"Key": key} for key in keys]})


def command_line(folder):
    def s3cmd(*words):
        options = f"-c /dev/null --no-ssl --host={ADDRESS} --host-bucket={ADDRESS} --access_key=tester --secret_key={SECRET}"
        return subprocess.check_output(["/usr/bin/s3cmd", *options.split(), *words], cwd=folder, text=True, env={})
    data = random.randbytes(100_000)
    (folder / "a file").write_bytes(data)
    s3cmd("mb", "s3://files")
    assert "upload" in s3cmd("sync", "./", "s3://files/folder/")
    assert "upload" not in s3cmd("sync", "./", "s3://files/folder/")
    s3cmd("mv", "s3://files/folder/a file", "s3://files/moved")
    assert s3cmd("ls", "s3://files").split()[2:] == ["100000", "s3://files/moved"]
    s3cmd("get", "s3://files/moved")
    assert (folder / "moved").read_bytes() == data
    s3cmd("rb", "--recursive", "--force", "s3://files")


def beside_strangers(bucket):
    """Requests that stall in their head or their body must give way; the node counts those that did."""
    stalled = [b"GET / HT", b"PUT /a/b HTTP/1.1\r\nContent-Length: 9\r\n\r\n"] * 64
    strangers = [socket.create_connection(("127.0.0.1", PORT), 120) for _ in stalled]
    for stranger, request in zip(strangers, stalled):
        stranger.sendall(request)
    began = time.monotonic()
    s3.head_bucket(**bucket)
    print(f"beside {len(strangers)} stalled requests, one took {time.monotonic() - began:.2f} s")
    for stranger in strangers:
        stranger.close()


def ordinary():
    for request, status in [(b"GET / HTTP/1.1\r\n\r\n", b"403"), (b"\xff\r\n\r\n", b"400"), (b"G" * 8192, b"400")]:
        with socket.create_connection(("127.0.0.1", PORT), 120) as stranger:
            stranger.sendall(request)
            assert stranger.recv(99).split()[1] == status
    bucket = {"Bucket": "photos"}
    refused("InvalidBucketName", s3.create_bucket, Bucket="A")
    s3.create_bucket(**bucket)
    assert "photos" in [it["Name"] for it in s3.list_buckets()["Buckets"]]
    multipart(bucket, objects(bucket))
    beside_strangers(bucket)
    listings(bucket)
    s3.delete_bucket(**bucket)
    refused("404", s3.head_bucket, **bucket)
    with tempfile.TemporaryDirectory() as folder:
        command_line(pathlib.Path(folder))
    print(f"boto3 {boto3.__version__} and s3cmd pass")


def transfer(mebibytes):
    """Objects of up to 32 MiB, which boto3 moves in parallel parts. Their mark can be found on a disk."""
    s3.create_bucket(Bucket="bulk")
    seconds = 0
    for first in range(0, mebibytes, 32):
        data = b"marked object..." + random.Random(first).randbytes(min(32, mebibytes - first) * MIB - 16)
        began, found = time.monotonic(), io.BytesIO()
        if ACTION == "fill":
            s3.upload_fileobj(io.BytesIO(data), "bulk", str(first))
        else:
            s3.download_fileobj("bulk", str(first), found)
            assert found.getvalue() == data, first
        seconds += time.monotonic() - began
    print(f"{ACTION}: {mebibytes} MiB at {mebibytes * MIB / seconds / 1e6:.1f} MB/s")


if ACTION == "ordinary":
    ordinary()
else:
    transfer(int(sys.argv[4]))
