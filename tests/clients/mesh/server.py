"""Serves the files of a directory over HTTP/1.0, and echoes gRPC and WebSocket messages."""

import asyncio
import functools
import http.server
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import grpc
import websockets

cancelled = threading.Event()


def unary(message, context):
    if message == b"fail":
        context.abort(grpc.StatusCode.NOT_FOUND, "no such thing")
    if message == b"cancelled?":
        return b"yes" if cancelled.wait(120) else b"no"
    context.set_trailing_metadata([it for it in context.invocation_metadata() if it.key == "note"])
    return message


def until_cancelled(message, context):
    context.add_callback(cancelled.set)
    yield message
    cancelled.wait()


async def echo(socket):
    async for message in socket:
        await socket.send(message)


async def main():
    files = functools.partial(http.server.SimpleHTTPRequestHandler, directory=sys.argv[1])
    threading.Thread(target=http.server.ThreadingHTTPServer(("", 9005), files).serve_forever).start()
    methods = {
        "Unary": grpc.unary_unary_rpc_method_handler(unary),
        "Chat": grpc.stream_stream_rpc_method_handler(lambda messages, _: messages),
        "Wait": grpc.unary_stream_rpc_method_handler(until_cancelled),
    }
    server = grpc.server(ThreadPoolExecutor(8), [grpc.method_handlers_generic_handler("Echo", methods)])
    server.add_insecure_port("0.0.0.0:9006")
    server.start()
    async with websockets.serve(echo, "0.0.0.0", 9007):
        await asyncio.Future()


asyncio.run(main())
