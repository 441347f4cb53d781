"""Checks that a shell gets its terminal's size and every change of it, and returns its exit code: terminal.py COMMAND..."""

import os
import pty
import select
import sys
import termios

child, terminal = pty.fork()
if child == 0:
    termios.tcsetwinsize(0, (31, 101))
    os.execvp(sys.argv[1], sys.argv[1:])


def read():
    try:
        data = os.read(terminal, 4096)
    except OSError:
        return b""
    print(data, flush=True)
    return data


def wait_for_size(size):
    seen = b""
    while size not in seen:
        if select.select([terminal], [], [], 2)[0]:
            seen += read() or sys.exit(f"the shell ended before it had the size {size}")
        else:
            os.write(terminal, b"stty size\n")


wait_for_size(b"31 101")
termios.tcsetwinsize(terminal, (42, 123))
wait_for_size(b"42 123")
os.write(terminal, b"exit 6\n")
while read():
    pass
code = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
assert code == 6, code
