"""Uses a node through the package `rayos` that openapi-python-client has generated. Arguments: URL and token."""

import sys
from io import BytesIO

from rayos import AuthenticatedClient
from rayos.api.audit import audit_tail
from rayos.api.echo import echo
from rayos.api.general import run_command, run_command_with_file, upload_secret
from rayos.api.kv import kv_get, kv_set
from rayos.api.mem import mem_status
from rayos.api.trace import trace_sampling
from rayos.models import Failure, Report
from rayos.types import File

URL, TOKEN = sys.argv[1:]


def call(operation, *arguments, status=200, token=TOKEN, **parameters):
    with AuthenticatedClient(URL, token) as client:
        response = operation.sync_detailed(*arguments, client=client, **parameters)
    assert response.status_code == status, response
    assert isinstance(response.parsed, Report if status == 200 else Failure), response
    return response.parsed


def file(content):
    return File(BytesIO(content))


assert call(mem_status).report[0].fields["total_bytes"] > 0
assert call(echo, arg=["a+b c", "&;ü"]).report[0].lines == ["a+b c &;ü"]
call(kv_set, "a/b", "c d?")
assert "c d?" in str(call(kv_get, "a/b").report)
call(run_command, "kv", body=file(b"set\npin\nhunter2"))
assert "hunter2" in str(call(kv_get, "pin").report)
call(upload_secret, "password", body=file(b"hunter2"))
assert "alice" in str(call(run_command_with_file, "config", arg=["diff", "-"], body=file(b'version = 1\n[user.alice]\nrole = "reader"\n')).report)
assert len(call(audit_tail, count=2).report[0].rows) == 2
assert "100" in call(trace_sampling, 101, status=400).error
call(mem_status, token="wrong-token", status=401)
