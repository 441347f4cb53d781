"""Joins two new tun devices by a link with a delay: link.py NEAR FAR ONE_WAY_SECONDS

It delays packets as netem does, which many hosts lack, so both ends of a TCP connection see the true round trip.
The link starts cut. Each line of the input is "cut", "connect" or "count", and is answered with the bytes of TCP
payload that have crossed the link in both directions, retransmissions included.
"""

import collections
import fcntl
import os
import select
import struct
import sys
import time

# From linux/if_tun.h.
TUNSETIFF, TUNSETOFFLOAD = 0x400454CA, 0x400454D0
IFF_TUN, IFF_NO_PI, IFF_VNET_HDR = 0x1, 0x1000, 0x4000
TUN_F_CSUM, TUN_F_TSO4 = 0x1, 0x2
VNET_HEADER_BYTES = 10
PACKET_BYTES_MAX = VNET_HEADER_BYTES + (1 << 16)
IPPROTO_TCP = 6


def create_tun(name):
    tun = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(tun, TUNSETIFF, struct.pack("16sH22x", name.encode(), IFF_TUN | IFF_NO_PI | IFF_VNET_HDR))
    # Large segments stay whole, so the link takes little processor time from the machines.
    fcntl.ioctl(tun, TUNSETOFFLOAD, TUN_F_CSUM | TUN_F_TSO4)
    return tun


def payload_bytes(packet):
    ip = memoryview(packet)[VNET_HEADER_BYTES:]
    if ip[0] >> 4 != 4 or ip[9] != IPPROTO_TCP:
        return 0
    tcp = ip[(ip[0] & 15) * 4 :]
    return len(tcp) - (tcp[12] >> 4) * 4


near, far = create_tun(sys.argv[1]), create_tun(sys.argv[2])
delay = float(sys.argv[3])
in_flight = collections.deque()
is_connected = False
count = 0

while True:
    while in_flight and in_flight[0][0] <= time.monotonic():
        _, destination, packet = in_flight.popleft()
        os.write(destination, packet)

    timeout = max(0, in_flight[0][0] - time.monotonic()) if in_flight else None
    readable, _, _ = select.select([near, far, sys.stdin], [], [], timeout)

    for source, destination in [(near, far), (far, near)]:
        if source in readable:
            packet = os.read(source, PACKET_BYTES_MAX)
            if is_connected:
                count += payload_bytes(packet)
                in_flight.append((time.monotonic() + delay, destination, packet))

    if sys.stdin in readable:
        command = sys.stdin.readline().strip()
        if not command:
            break
        if command != "count":
            is_connected = command == "connect"
        print(count, flush=True)
