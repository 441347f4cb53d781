#!/usr/bin/env python3
"""Records the README's session from a real cluster. Run it in the root of the checkout.

The output is real; the pace is set for reading.
"""

import html
import re
import subprocess
import time

BUILD = "cargo xtask wasm examples/web.rs -o target/web.wasm"
CLUSTER = 'cargo xtask cluster --fresh --cmdline "founders=3 token=my-secret"'
# Each command is repeated until its output matches. Those with "$" run on the host.
STEPS = [
    ("cluster nodes", r"(up +(leader|voter).*){3}"),
    ("$ curl -so /dev/null --oauth2-bearer my-secret -T target/web.wasm localhost:8081/images/web:1", ""),
    ("schedule run web:1 --replicas 3 --expose 80 --handler cgi", ""),
    ("ps", r"( ready.*){3}"),
    ("! crash 3", ""),
    ("status", r"2 of 3 up.* 3 containers"),
    ("$ curl -H 'Host: web' localhost:8002", "hello"),
]
COLUMN, ROW, MARGIN = 8.4, 19, 16


def run(console, command):
    if command.startswith("$ "):
        return subprocess.run(command[2:], shell=True, check=True, capture_output=True, text=True).stdout
    print(command, "# end", sep="\n", file=console.stdin, flush=True)
    lines = []
    while not (line := next(console.stdout)).endswith("# end\n"):
        lines.append(line)
    return "".join(lines[1:])


def record():
    subprocess.run(BUILD, shell=True, check=True)
    yield "$ " + CLUSTER, ""
    with subprocess.Popen(CLUSTER, shell=True, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as console:
        for command, pattern in STEPS:
            for _ in range(120):
                if re.search(pattern, output := run(console, command), re.S):
                    break
                time.sleep(0.5)
            else:
                raise SystemExit(f"{command}: {output}")
            yield command if command.startswith("$ ") else "node 1> " + command, output


def draw(session):
    rows, now = [], 0
    for command, output in session:
        typing = len(command) / 50
        rows.append((command, "#7ee787", now, typing))
        rows += [(line.rstrip(), "#e6edf3", now + typing + 0.3, 0) for line in output.splitlines()]
        now += typing + 1.2
    width = max(len(row[0]) for row in rows) * COLUMN + 2 * MARGIN
    yield f'<svg xmlns="http://www.w3.org/2000/svg" width="{width:.0f}" height="{len(rows) * ROW + 2 * MARGIN}">'
    yield "<style>text { font: 14px monospace; white-space: pre }"
    yield "@keyframes type { from { clip-path: inset(0 100% 0 0) } to { clip-path: inset(0) } }"
    yield "@media (prefers-reduced-motion) { text { animation: none !important } }</style>"
    yield '<rect width="100%" height="100%" rx="8" fill="#0d1117"/>'
    for index, (text, colour, start, span) in enumerate(rows):
        style = f"fill: {colour}; animation: type {span:.2f}s steps({len(text) or 1}) {start:.2f}s backwards"
        yield f'<text x="{MARGIN}" y="{MARGIN + 14 + index * ROW}" xml:space="preserve" style="{style}">{html.escape(text)}</text>'
    yield "</svg>\n"


picture = "\n".join(draw(record()))
with open("docs/session.svg", "w") as file:
    file.write(picture)
