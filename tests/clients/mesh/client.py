"""Talks gRPC and WebSocket to server.py through the mesh at ADDRESS:PORT, and checks every answer.

A second argument is a root certificate, and asks for TLS.
"""

import asyncio
import os
import queue
import ssl
import sys

import grpc
import websockets

options = [("grpc.enable_http_proxy", 0)]
if len(sys.argv) > 2:
    with open(sys.argv[2], "rb") as root:
        channel = grpc.secure_channel(sys.argv[1], grpc.ssl_channel_credentials(root.read()), options)
    scheme, tls = "wss", ssl.create_default_context(cafile=sys.argv[2])
else:
    channel = grpc.insecure_channel(sys.argv[1], options)
    scheme, tls = "ws", None
unary = channel.unary_unary("/Echo/Unary")

note = ("note", "n" * 3000)
answer, call = unary.with_call(b"hello", metadata=[note])
assert answer == b"hello" and note in call.trailing_metadata()

large = os.urandom(1_000_000)
assert unary(large) == large

calls = [unary.future(b"%d" % number) for number in range(150)]
assert [int(call.result()) for call in calls] == list(range(150))

error = unary.future(b"fail").exception()
assert (error.code(), error.details()) == (grpc.StatusCode.NOT_FOUND, "no such thing"), error
error = channel.unary_unary("/Echo/Unknown").future(b"").exception()
assert error.code() == grpc.StatusCode.UNIMPLEMENTED, error

# Each message waits for the answer to the one before, so both directions must be open at once.
outbox = queue.Queue()
chat = channel.stream_stream("/Echo/Chat")(iter(outbox.get, None))
for size in range(50):
    outbox.put(large[: size * 1000])
    assert next(chat) == large[: size * 1000]
outbox.put(None)
assert list(chat) == [] and chat.code() == grpc.StatusCode.OK

waiting = channel.unary_stream("/Echo/Wait")(b"first")
assert next(waiting) == b"first"
waiting.cancel()
assert unary(b"cancelled?") == b"yes"


async def chat_over_websocket():
    async with websockets.connect(f"{scheme}://{sys.argv[1]}/socket", ssl=tls) as socket:
        for message in ["hello", large]:
            await socket.send(message)
            assert await socket.recv() == message
    assert socket.close_code == 1000


asyncio.run(chat_over_websocket())
