"""Starts other people's Compose files with a stand-in image, and checks that each container is what its file says.

    makers.py CORPUS APPLICATIONS [NAME...]

CORPUS has NAME/compose.yaml, and the files beside it. APPLICATIONS is the address at which published ports answer. Only
the image, the command and the health check of each service are replaced.
"""

import json
import os
import shlex
import shutil
import socket
import subprocess
import sys
import tempfile
import time
from pathlib import Path

CORPUS, APPLICATIONS = Path(sys.argv[1]), sys.argv[2]
# Where a container on the LAN listens, because its file names no port.
LAN_PORT = 7777
CAPABILITIES = (
    "CHOWN DAC_OVERRIDE DAC_READ_SEARCH FOWNER FSETID KILL SETGID SETUID SETPCAP LINUX_IMMUTABLE NET_BIND_SERVICE "
    "NET_BROADCAST NET_ADMIN NET_RAW IPC_LOCK IPC_OWNER SYS_MODULE SYS_RAWIO SYS_CHROOT SYS_PTRACE SYS_PACCT SYS_ADMIN "
    "SYS_BOOT SYS_NICE SYS_RESOURCE SYS_TIME"
).split()
# These mounts have stand-ins, which are not mounts of their own.
HOST_FILES = {"/etc/localtime": "test -s /etc/localtime", "/etc/timezone": "test -s /etc/timezone", "/run/dbus": "true"}


def docker(*arguments, cwd=None):
    environment = os.environ | {"PWD": str(cwd)}
    result = subprocess.run(["docker", *arguments], cwd=cwd, env=environment, capture_output=True, text=True, timeout=900)
    assert result.returncode == 0, f"docker {' '.join(arguments)[:80]}: {result.stderr[-600:]}"
    return result.stdout


def is_on_lan(service):
    return service.get("network_mode") == "host"


def stand_in(name, service, index):
    ports = {f"{it['target']}/{it['protocol']}" for it in service.get("ports", [])}
    if is_on_lan(service):
        ports = {f"{LAN_PORT + index}/tcp"}
    return {
        "image": "stand-in:1",
        "entrypoint": ["stand-in", name, *sorted(ports)],
        "command": [],
        "healthcheck": {"test": ["CMD", "true"], "interval": "5s", "disable": False},
        "stop_grace_period": "1s",
    }


def mount_checks(mount):
    target = shlex.quote(mount["target"].rstrip("/"))
    if mount.get("source") in HOST_FILES:
        yield HOST_FILES[mount["source"]]
    elif mount["target"].endswith("docker.sock"):
        yield f"stand-in --get {target} /containers/json | grep -q Names"
    else:
        mode = "ro" if mount.get("read_only") else "rw"
        yield f"cut -d' ' -f5,6 /proc/self/mountinfo | grep -qF \"$(realpath {target}) {mode}\""
        source = Path(mount.get("source", ""))
        if mount["type"] == "bind" and source.is_file():
            yield f"test $(wc -c < {target}) = {source.stat().st_size}"


def inner_checks(name, service, services):
    for mount in service.get("volumes", []):
        yield from mount_checks(mount)
    for device in service.get("devices", []):
        yield f": <> {device['target']}"

    added = CAPABILITIES if service.get("privileged") else service.get("cap_add", [])
    for capability in added:
        bit = CAPABILITIES.index(capability.upper().removeprefix("CAP_"))
        yield f"test $((0x$(sed -n 's/CapBnd:.//p' /proc/1/status) >> {bit} & 1)) = 1"
    for key, value in service.get("sysctls", {}).items():
        yield f"test $(sysctl -n {key}) = {value}"
    if "shm_size" in service:
        yield f"grep -q '/dev/shm .*size={int(service['shm_size']) >> 10}k' /proc/mounts"
    if service.get("user", "").split(":")[0].isdigit():
        yield f"test $(stat -c %u /proc/1) = {service['user'].split(':')[0]}"

    if "hostname" in service:
        yield f"test $(hostname) = {service['hostname']}"
    for entry in service.get("extra_hosts", []):
        yield f"ping -c 1 {entry.replace('=', ':').split(':')[0]}"
    for other, theirs in services.items():
        if other != name and set(service.get("networks", {})) & set(theirs.get("networks", {})):
            yield f"ping -c 1 {other}"
    for network in service.get("networks", {}).values():
        if network and "ipv4_address" in network:
            yield f"ping -c 1 {network['ipv4_address']}"


def ask(address, port, protocol):
    with socket.socket(type=socket.SOCK_DGRAM if protocol == "udp" else socket.SOCK_STREAM) as client:
        client.settimeout(3)
        try:
            client.connect((address, port))
            if protocol == "udp":
                client.send(b"?")
            return client.recv(256).decode().strip()
        except OSError as error:
            return str(error)


def expect_answer(address, port, protocol, expected):
    deadline = time.monotonic() + 120
    while (answer := ask(address, port, protocol)) != expected:
        assert time.monotonic() < deadline, f"{address}:{port}/{protocol} answers {answer!r}"
        time.sleep(0.5)


def check_from_outside(name, service, index, container):
    if is_on_lan(service):
        address = docker("inspect", "-f", "{{.NetworkSettings.Networks.host.IPAddress}}", container).strip()
        return expect_answer(address, LAN_PORT + index, "tcp", f"{name} {LAN_PORT + index}")

    for port in service.get("ports", []):
        expected = f"{name} {port['target']}"
        if port.get("host_ip") == "127.0.0.1":
            assert ask(APPLICATIONS, int(port["published"]), port["protocol"]) != expected, "a port on loopback is open"
        elif "published" in port:
            expect_answer(APPLICATIONS, int(port["published"]), port["protocol"], expected)


def check(directory):
    model = json.loads(docker("compose", "config", "--format", "json", cwd=directory))
    services = model["services"]
    override = {name: stand_in(name, service, index) for index, (name, service) in enumerate(services.items())}
    (directory / "compose.override.yaml").write_text(json.dumps({"services": override}))

    def compose(*arguments):
        return docker("compose", *arguments, cwd=directory)

    for kind in ["volume", "network"]:
        for declared in model.get(kind + "s", {}).values():
            if declared.get("external"):
                docker(kind, "create", declared["name"])
    try:
        compose("create")
        for name, service in services.items():
            for mount in service.get("volumes", []):
                source = Path(mount.get("source", ""))
                if source.is_relative_to(directory) and source.is_file():
                    compose("cp", str(source), f"{name}:{mount['target']}")
        compose("up", "-d")

        for index, (name, service) in enumerate(services.items()):
            container = compose("ps", "-q", name).strip()
            script = "\n".join(inner_checks(name, service, services))
            docker("exec", "-u", "0", container, "sh", "-exc", script)
            check_from_outside(name, service, index, container)
    finally:
        compose("down", "--volumes")


failed = []
for name in sys.argv[3:] or sorted(it.parent.name for it in CORPUS.glob("*/compose.yaml")):
    started = time.monotonic()
    with tempfile.TemporaryDirectory() as scratch:
        try:
            check(Path(shutil.copytree(CORPUS / name, Path(scratch, name))))
            print(f"ok     {name} ({time.monotonic() - started:.0f} s)", flush=True)
        except AssertionError as error:
            is_refused = "a container gets no device of the node" in str(error)
            print(f"refused {name}: it needs a real device" if is_refused else f"FAILED {name}: {error}", flush=True)
            failed += [] if is_refused else [name]
sys.exit(bool(failed))
