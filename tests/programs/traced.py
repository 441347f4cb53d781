"""A web application that OpenTelemetry traces. It serves an object from S3."""

import hashlib
import hmac
import os
import time
import urllib.parse
import urllib.request
from wsgiref.simple_server import make_server

from opentelemetry import trace
from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
from opentelemetry.instrumentation.urllib import URLLibInstrumentor
from opentelemetry.instrumentation.wsgi import OpenTelemetryMiddleware
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import BatchSpanProcessor


def signed_get(path):
    """Returns a request with a Signature Version 4. An emulated guest would need minutes to load boto3."""
    endpoint = os.environ["AWS_ENDPOINT_URL"]
    now = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
    payload = "UNSIGNED-PAYLOAD"
    headers = {"host": urllib.parse.urlsplit(endpoint).netloc, "x-amz-content-sha256": payload, "x-amz-date": now}
    names = ";".join(headers)
    lines = "".join(f"{name}:{value}\n" for name, value in headers.items())
    digest = hashlib.sha256(f"GET\n{path}\n\n{lines}\n{names}\n{payload}".encode()).hexdigest()
    scope = f"{now[:8]}/{os.environ['AWS_REGION']}/s3/aws4_request"

    key = f"AWS4{os.environ['AWS_SECRET_ACCESS_KEY']}".encode()
    for part in [*scope.split("/"), f"AWS4-HMAC-SHA256\n{now}\n{scope}\n{digest}"]:
        key = hmac.digest(key, part.encode(), "sha256")
    credential = f"{os.environ['AWS_ACCESS_KEY_ID']}/{scope}"
    headers["authorization"] = f"AWS4-HMAC-SHA256 Credential={credential}, SignedHeaders={names}, Signature={key.hex()}"
    return urllib.request.Request(endpoint + path, headers=headers)


def application(_, start_response):
    with urllib.request.urlopen(signed_get("/notes/first")) as response:
        body = response.read()
    start_response("200 OK", [("Content-Length", str(len(body)))])
    return [body]


provider = TracerProvider()
provider.add_span_processor(BatchSpanProcessor(OTLPSpanExporter()))
trace.set_tracer_provider(provider)
URLLibInstrumentor().instrument()
make_server("", 80, OpenTelemetryMiddleware(application)).serve_forever()
