"""Drives OpenSSH's programs against a node; tests/qemu/api/interop/ssh.rs starts it with the name of one part.

The working directory has the keys and the file `config`, in which the node is called `node`.
"""

import fcntl
import json
import os
import random
import re
import select
import signal
import socket
import struct
import subprocess
import sys
import termios
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from subprocess import PIPE

ADDRESS, WITHIN = sys.argv[2], 120
SSH = ["ssh", "-F", "config"]


def run(*words, status=0, feed=b""):
    done = subprocess.run(words, input=feed, capture_output=True, timeout=WITHIN)
    assert done.returncode == status, done
    return done.stdout.decode(), done.stderr.decode()


def ssh(line, *options, **more):
    return run(*SSH, *options, "node", line, **more)


def scp(*words, **more):
    return run("scp", "-F", "config", *words, **more)


def sftp(*lines, **more):
    return run("sftp", "-F", "config", "-b", "-", "node", feed="\n".join(lines).encode(), **more)


def counter(name):
    return json.loads(ssh("ssh | json")[0])["report"][1]["fields"][name]


def made(name, size):
    Path(name).parent.mkdir(parents=True, exist_ok=True)
    Path(name).write_bytes(random.Random(size).randbytes(size))
    return Path(name).read_bytes()


class Terminal:
    """`ssh` on a pseudo-terminal."""

    def __init__(self, *words):
        self.master, slave = os.openpty()
        self.process, self.unread = None, b""
        self.resize(24, 80)
        self.process = subprocess.Popen([*SSH, "-t", *words], stdin=slave, stdout=slave, stderr=slave)
        os.close(slave)

    def resize(self, rows, columns):
        fcntl.ioctl(self.master, termios.TIOCSWINSZ, struct.pack("4H", rows, columns, 0, 0))
        if self.process:
            self.process.send_signal(signal.SIGWINCH)

    def type(self, keys, until):
        """What is shown up to the end of `until`."""
        os.write(self.master, keys)
        deadline = time.monotonic() + WITHIN
        while until not in self.unread:
            assert select.select([self.master], [], [], max(0, deadline - time.monotonic()))[0], self.unread
            self.unread += os.read(self.master, 65536)
        shown, self.unread = self.unread.split(until, 1)
        return shown + until

    def ends(self, keys, status):
        os.write(self.master, keys)
        assert self.process.wait(WITHIN) == status


def commands():
    assert ssh("echo hello; echo you\necho there") == ("hello\nyou\nthere\n", "")
    assert ssh("uptme", status=127) == ("", 'error: unknown command "uptme"; did you mean "uptime"?\n')
    assert json.loads(ssh("cat nothing | json", status=1)[0])["ok"] is False
    assert "at most 1024" in ssh("echo " + "x" * 2000, status=2)[1]
    assert run(*SSH, "node", feed=b"echo a\n\necho b")[0] == "a\nb\n"
    assert run(*SSH, "node", feed=b"echo a\ncat nothing\necho b\n", status=1)[0] == "a\n"
    assert ssh("echo raw", "-tt")[0] == "raw\r\n"
    assert "forwards nothing" in run(*SSH, "-v", "-W", "localhost:80", "node", status=255)[1]


def algorithms():
    for key in ["ecdsa", "rsa"]:
        assert "Permission denied (publickey)" in run(*SSH, "-i", key, "other", "version", status=255)[1]
        ssh("ssh add " + Path(key + ".pub").read_text())
        run(*SSH, "-i", key, "-c", "aes256-gcm@openssh.com", "other", "version")
    for signature, status in [("rsa-sha2-256", 0), ("ssh-rsa", 255)]:
        run(*SSH, "-i", "rsa", "-oPubkeyAcceptedAlgorithms=" + signature, "other", "version", status=status)
    assert "no matching cipher" in ssh("version", "-c", "aes128-ctr", status=255)[1]
    said = ssh("version", "-vvv")[1]
    assert "will use strict KEX ordering" in said
    is_new = "mlkem768x25519-sha256" in run("ssh", "-Q", "kex")[0]
    assert ("kex: algorithm: mlkem768x25519-sha256" in said) == is_new
    print(re.search("kex: algorithm: .*", said)[0])
    removed = Terminal("-i", "ecdsa", "other")
    removed.type(b"", b"rayos> ")
    ssh("ssh remove " + Path("ecdsa.pub").read_text())
    removed.type(b"", b"the key was removed")
    removed.ends(b"", 255)


def threats():
    """A key protects its address until it is removed, and trying many keys is guessing."""
    stranger = ["-b", "10.77.0.66", "-i"]
    run("ip", "addr", "add", "10.77.0.66/24", "dev", "bridge0")
    run(*SSH, *stranger, "rsa", "other", "version")
    assert "an operator" in ssh("threat respond disconnect 10.77.0.66", status=1)[1]
    ssh("ssh remove " + Path("rsa.pub").read_text())
    ssh("threat respond disconnect 10.77.0.66")
    for number in range(10):
        run("ssh-keygen", "-qN", "", "-t", "ed25519", "-f", f"guess{number}")
        run(*SSH, *stranger, f"guess{number}", "other", "version", status=255)
    assert re.search("guessing +10.77.0.66", ssh("threat events")[0])


def terminals():
    terminal = Terminal("node")
    assert b"RayOS" in terminal.type(b"", b"rayos> ")
    terminal.type(b"upti\t", b"me")
    terminal.type(b"\r", b"ticks")
    terminal.type(b"watch 1 version\r", b"\x1b[J")
    terminal.type(b"\x03", b"rayos> ")
    # The pager's last line is in reverse video.
    assert terminal.type(b"help all\r", b"\x1b[7m").count(b"\n") <= 25
    terminal.type(b"q", b"rayos> ")
    terminal.resize(500, 200)
    # ssh sends the new size before the keys that follow the next answer.
    terminal.type(b"echo sync\r", b"\nsync")
    terminal.type(b"", b"rayos> ")
    shown = terminal.type(b"help all\r", b"\nrayos> ")
    assert b"\x1b[7m" not in shown and shown.count(b"\n") > 40, shown
    terminal.ends(b"exit\r", 0)
    watching = Terminal("node", "watch 1 version")
    watching.type(b"", b"\x1b[J")
    watching.ends(b"q", 0)
    crowd = [Terminal("node") for _ in range(10)]
    for each in crowd:
        each.type(b"", b"rayos> ")
    assert ssh("ssh sessions")[0].count(" shell ") == 10
    for number, each in enumerate(crowd):
        each.type(b"echo mine-%d\r" % number, b"\nmine-%d\r\nrayos> " % number)
    more = [Terminal("node") for _ in range(6)]
    for each in more:
        each.type(b"", b"rayos> ")
    assert "too many sessions" in ssh("version", status=1)[1]
    for each in crowd + more:
        each.ends(b"\x04", 0)


def rights():
    ssh("security rule add at 1 deny operator * command:rm")
    assert "permission denied" in ssh("rm x", status=126)[1]
    assert "security policy" in sftp("put config x", "rm x", status=1)[1]
    ssh("security rule remove 1; cap standing ssh ADMIN,AUDIT,DISK_R")
    assert "needs DISK_W" in scp("config", "node:y", status=1)[1]
    ssh("cap standing ssh all; rm x")
    key = run("ssh-keygen", "-lf", "ed25519.pub")[0].split()[1]
    trail = ssh("audit filter subject=ssh | json")[0]
    assert "key " + key in trail and key[:16] in trail and "sftp /files/y" in trail, trail


def files():
    for size in [0, 1, 32768, 300_001]:
        sent = made("sent", size)
        scp("sent", "node:A long name")
        scp("node:a LONG name", "got")
        assert Path("got").read_bytes() == sent
    sent = made("large", 3_000_000)
    rekeys = counter("rekeys")
    for words in [("large", "node:"), ("node:/files/large", "got")]:
        scp("-oRekeyLimit=256K", *words)
    assert Path("got").read_bytes() == sent and counter("rekeys") > rekeys + 6
    os.truncate("got", 1_000_001)
    sftp("reget large got")
    assert Path("got").read_bytes() == sent
    made("longer", 3_000_100)
    assert "only be written whole" in sftp("reput longer large", status=1)[1]
    said = sftp("mkdir d", "rename large d/moved", "cd d", "pwd", "ls -l", "rm moved", "rmdir ../d", "ls /")[0]
    assert "/files/d" in said and re.search(r"3000000 .* moved", said) and "/volumes" in said, said
    sftp("mkdir empty")
    for line in ["rmdir longname", "rm empty"]:
        sftp("put got longname", line, status=1)
    sftp("get longname got", "rmdir empty")
    assert "must use SFTP" in scp("-O", "got", "node:", status=1)[1]
    Path("lines").write_text("a line\n" * 20_000)
    scp("lines", "node:")
    assert "was cut" in ssh("cat lines", status=1)[1]
    assert "No such file" in scp("node:nothing", "got", status=1)[1]
    sent = [made(f"tree/{number % 3}/{number}", 40_000 + number) for number in range(10)]
    ssh("mkdir many")
    with ThreadPoolExecutor(10) as pool:
        list(pool.map(lambda number: scp(f"tree/{number % 3}/{number}", "node:many"), range(10)))
    scp("-r", "node:many", ".")
    assert [Path(f"many/{number}").read_bytes() for number in range(10)] == sent


def volumes():
    ssh("storage create db --type block --size 256K; storage create bag --type file --size 2M; storage write db 100001 kept")
    sent = made("sent", 100_001)
    scp("sent", "node:/volumes/db")
    scp("node:/volumes/db", "got")
    assert Path("got").read_bytes() == (sent + b"kept").ljust(256 << 10, b"\0")
    sftp("put -R tree /volumes/bag", "get -R /volumes/bag/tree back")
    run("diff", "-r", "tree", "back")
    for size in [0, 4096, 8193]:
        sent = made("sent", size)
        scp("sent", "node:/volumes/bag/value")
    assert "error: " in scp("large", "node:/volumes/bag/value", status=1)[1]
    scp("node:/volumes/bag/value", "got")
    assert Path("got").read_bytes() == sent
    # What was refused takes no space.
    made("sent", 600_000)
    sftp("put sent /volumes/bag/other", "rm /volumes/bag/other")


def string(data):
    return struct.pack(">I", len(data)) + data


def request(kind, *fields):
    return string(struct.pack(">BI", kind, 7) + b"".join(fields))


def hostile():
    rng = random.Random(1)
    ssh("put kept old")
    # Begins to replace a file, and stalls.
    stalled = subprocess.Popen([*SSH, "-s", "node", "sftp"], stdin=PIPE, stdout=PIPE)
    stalled.stdin.write(request(3, string(b"kept"), struct.pack(">II", 26, 0)))
    stalled.stdin.write(request(6, string(b"\0\0\0\1"), bytes(8), string(bytes(40_000))))
    stalled.stdin.flush()
    assert stalled.stdout.read(17)[4] == 102
    # Asks for much, and reads nothing.
    deaf = subprocess.Popen([*SSH, "-s", "node", "sftp"], stdin=PIPE, stdout=PIPE)
    deaf.stdin.write(request(16, string(b"x" * 30)) * 1000)
    deaf.stdin.flush()
    crowd = [socket.create_connection((ADDRESS, 22), WITHIN) for _ in range(150)]
    for number, each in enumerate(crowd[-30:]):
        each.sendall([b"SSH-2.0-slow", b"SSH-2.0-x\r\n\0\0\1\4", b"SSH-2.0-x\r\n" + rng.randbytes(500)][number % 3])
    assert counter("evicted") > 100 and counter("protocol_errors") > 0
    stalled.kill()
    assert ssh("cat kept")[0] == "old\n"
    paths = [b"", b"..", b"f", b"f/g", b"kept/x", b"\xff", b"x" * 3000, b"con", b"/volumes/db", b"/volumes/bag/k"]
    numbers = [0, 0, 0, 1, 4096, 1 << 32, (1 << 64) - 1]
    requests = []
    for _ in range(60):
        path = string(rng.choice(paths))
        requests.append(request(3, path, struct.pack(">II", rng.choice([1, 26, rng.randrange(64)]), 0)))
        requests.append(request(rng.randrange(22), path, string(rng.choice(paths))))
        for handle in range(1, 30):
            fields = [string(struct.pack(">I", handle)), struct.pack(">Q", rng.choice(numbers))]
            requests.append(request(rng.choice([4, 5, 6, 6, 8, 10, 12]), *fields, string(bytes(rng.randrange(99)))))
    done = subprocess.run([*SSH, "-s", "node", "sftp"], input=b"".join(requests), capture_output=True, timeout=WITHIN)
    answers, rest = 0, done.stdout
    while rest:
        answers, rest = answers + 1, rest[4 + int.from_bytes(rest[:4], "big") :]
    assert (done.returncode, answers) == (0, len(requests)), (done.returncode, answers)
    run(*SSH, "-s", "node", "sftp", feed=b"\xff" * 9, status=2)
    deaf.kill()


def outside():
    """Ansible and ssh-audit, in the directory `tools`."""
    os.environ.update(PYTHONPATH=os.path.abspath("tools"), LC_ALL="C.UTF-8", ANSIBLE_HOME=os.path.abspath("ansible"))
    os.environ["ANSIBLE_SSH_ARGS"] = "-F config -o ControlMaster=auto -o ControlPersist=5s -o ControlPath=master"
    ansible = [sys.executable, "-m", "ansible", "adhoc", "all", "-i", "node,", "-m", "raw", "-a"]
    assert "rc=0 >>\nfrom ansible" in run(*ansible, "echo from ansible")[0].replace("\r", "")
    assert "rc=127" in run(*ansible, "uptme", status=2)[0]
    run(*SSH, "-S", "master", "-O", "exit", "node")
    said = run(sys.executable, "-m", "ssh_audit", "-n", "--skip-rate-test", ADDRESS, status=2)[0]
    print(said)
    findings = [line for line in said.splitlines() if "[warn]" in line or "[fail]" in line]
    assert all("curve25519" in line and "post-quantum" in line for line in findings), findings


def speed():
    for target, size in [("speed", 8 << 20), ("/volumes/raw", 2 << 20), ("/volumes/keys/speed", 2 << 20)]:
        if target == "speed":
            ssh("storage create raw --type block --size 2M; storage create keys --type file --size 4M")
        made("sent", size)
        for words in [("sent", "node:" + target), ("node:" + target, "got")]:
            began = time.monotonic()
            scp(*words)
            print(*words, f"{size / (time.monotonic() - began) / (1 << 20):.1f} MiB/s")
    began = time.monotonic()
    for _ in range(10):
        ssh("version")
    print(f"login and command: {(time.monotonic() - began) * 100:.0f} ms")


def poweroff():
    assert ssh("poweroff --force")[0] == "powering off\n"


began = time.monotonic()
globals()[sys.argv[1]]()
print(f"took {time.monotonic() - began:.1f} s")
