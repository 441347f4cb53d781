"""An S3 server in memory whose signatures botocore checks: server.py ADDRESS PORT SECRET [PAGE]. Any bucket exists."""

import hashlib
import re
import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl, urlsplit

from botocore.auth import S3SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

ADDRESS, PORT, SECRET = sys.argv[1:4]
# Short pages make clients continue their listings.
PAGE = int(sys.argv[4]) if len(sys.argv) > 4 else 2
objects = {}


class Handler(BaseHTTPRequestHandler):
    def is_signed(self, body):
        names, signature = re.search(r"SignedHeaders=(\S+), ?Signature=(\w+)", self.headers["Authorization"]).groups()
        headers = {name: self.headers[name] for name in names.split(";")}
        headers["x-amz-content-sha256"] = hashlib.sha256(body).hexdigest()
        request = AWSRequest(self.command, f"http://{self.headers['Host']}{self.path}", headers)
        request.context["timestamp"] = self.headers["x-amz-date"]
        auth = S3SigV4Auth(Credentials("any", SECRET), "s3", "us-east-1")
        return signature == auth.signature(auth.string_to_sign(request, auth.canonical_request(request)), request)

    def answer(self, body):
        url = urlsplit(self.path)
        if not self.is_signed(body):
            return 403, b"<Error><Code>SignatureDoesNotMatch</Code></Error>"
        if self.command == "PUT":
            objects[url.path] = body
            return 200, b""
        if self.command == "DELETE":
            objects.pop(url.path, None)
            return 204, b""
        if query := dict(parse_qsl(url.query)):
            sizes = {path.split("/", 2)[2]: len(data) for path, data in list(objects.items()) if path.startswith(f"{url.path}/")}
            keys = sorted(it for it in sizes if it.startswith(query["prefix"]) and it > query["start-after"])
            page = "".join(f"<Contents><Key>{it}</Key><Size>{sizes[it]}</Size></Contents>" for it in keys[:PAGE])
            more = str(len(keys) > PAGE).lower()
            return 200, f"<ListBucketResult><IsTruncated>{more}</IsTruncated>{page}</ListBucketResult>".encode()
        if url.path in objects and (wanted := re.fullmatch(r"bytes=(\d+)-(\d+)", self.headers.get("Range", ""))):
            return 206, objects[url.path][int(wanted[1]) : int(wanted[2]) + 1]
        if url.path in objects:
            return 200, objects[url.path]
        return 404, b"<Error><Code>NoSuchKey</Code></Error>"

    def do_GET(self):
        status, body = self.answer(self.rfile.read(int(self.headers.get("Content-Length", 0))))
        self.send_response(status)
        self.send_header("Content-Length", len(body))
        self.end_headers()
        self.wfile.write(body)

    do_PUT = do_DELETE = do_GET


server = ThreadingHTTPServer((ADDRESS, int(PORT)), Handler)
print("listening on", server.server_port, flush=True)
server.serve_forever()
