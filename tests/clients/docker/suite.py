"""Runs docker-py's integration tests on DOCKER_HOST: suite.py CHECKOUT [PYTEST_OPTION...]

Exactly the tests in expected-failures.txt must not pass, apart from MAY_TIME_OUT.
The suite prunes all containers, images, volumes and networks.
"""

import os
import socket
import subprocess
import sys
import tempfile
import threading
from collections import Counter
from pathlib import Path

import pytest

AREAS = """api_container api_exec api_image api_volume api_network api_healthcheck
    models_containers models_images models_volumes models_networks""".split()
LINES = Path(__file__).with_name("expected-failures.txt").read_text().splitlines()
EXPECTED = {line for line in LINES if line and not line.startswith("#")}
# Its client waits 4 s for a restart, which an emulated PC may miss. That counts as not passed, but is no surprise.
MAY_TIME_OUT = "api_container restart_with_low_timeout"


class Results:
    def __init__(self):
        self.has_passed = {}

    def pytest_collection_modifyitems(self, items):
        # The suite's own limits of a few seconds would measure the emulator.
        for item in items:
            item.add_marker(pytest.mark.timeout(int(os.environ.get("STEP_SECONDS", 600))), append=False)

    def pytest_runtest_logreport(self, report):
        path, _, test = report.nodeid.split("::")
        name = f"{Path(path).stem.removesuffix('_test')} {test.removeprefix('test_')}"
        self.has_passed[name] = self.has_passed.get(name, True) and report.passed
        if name == MAY_TIME_OUT and "(read timeout=4)" in report.longreprtext:
            EXPECTED.add(name)
        if not report.passed and name not in EXPECTED:
            print(f"\nFAILED {name} ({report.duration:.0f} s)\n{report.longreprtext[-1500:]}", flush=True)
        elif report.when == "call":
            print(f" {name} ({report.duration:.0f} s)", flush=True)


def relay(listener, host):
    """With ssh://, the suite skips tests, and Paramiko keeps the connections of clients that the suite never closes."""
    while True:
        with listener.accept()[0] as client:
            ssh = subprocess.Popen(["ssh", host, "docker system dial-stdio"], stdin=client, stdout=client)
        threading.Thread(target=ssh.wait, daemon=True).start()


checkout, *options = sys.argv[1:]
os.chdir(checkout)
sys.dont_write_bytecode = True
results = Results()
with tempfile.TemporaryDirectory() as scratch:
    if os.environ["DOCKER_HOST"].startswith("ssh://"):
        listener = socket.create_server(f"{scratch}/socket", family=socket.AF_UNIX)
        threading.Thread(target=relay, args=(listener, os.environ["DOCKER_HOST"]), daemon=True).start()
        os.environ["DOCKER_HOST"] = f"unix://{scratch}/socket"
    os.environ["DOCKER_TEST_API_VERSION"] = "1.47"
    files = [f"tests/integration/{area}_test.py" for area in AREAS]
    status = pytest.main(["-q", "--runxfail", "--no-summary", "-pno:cacheprovider", *files, *options], [results])

passed = {name for name, has_passed in results.has_passed.items() if has_passed}
for area, count in Counter(name.split()[0] for name in results.has_passed).items():
    print(f"{area}: {sum(name.split()[0] == area for name in passed)} of {count}")
print(f"passed: {len(passed)} of {len(results.has_passed)}")
surprises = [name for name in results.has_passed if (name in passed) == (name in EXPECTED)]
for name in surprises:
    print("unexpectedly", "passed:" if name in passed else "failed:", name)
assert status in (pytest.ExitCode.OK, pytest.ExitCode.TESTS_FAILED), status
assert not surprises
assert options or 4 * len(passed) >= 3 * len(results.has_passed)
