"""What the job queues' clients share. tests/qemu/cluster/interop/queues.rs describes their interface."""

import os
import sys
import time

URL = os.environ["REDIS_URL"]


def record(number, file="executed"):
    with open(file, "a") as out:
        out.write(f"{number}\n")


def produce(enqueue):
    for number in map(int, sys.stdin):
        while True:
            try:
                enqueue(number)
                break
            except Exception as error:
                print(f"job {number}: {error!r}", file=sys.stderr)
                time.sleep(0.1)
        record(number, "acknowledged")
