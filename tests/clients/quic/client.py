"""aioquic against a node, whose address is the first argument. `flood` as the second only leaves handshakes half done."""
import asyncio
import random
import socket
import sys
from contextlib import asynccontextmanager

from aioquic.asyncio import QuicConnectionProtocol
from aioquic.h3.connection import H3Connection
from aioquic.h3.events import DataReceived, HeadersReceived
from aioquic.quic.configuration import QuicConfiguration
from aioquic.quic.connection import QuicConnection
from aioquic.tls import CipherSuite

NODE = sys.argv[1]
LARGE = open("large", "rb").read()


class Client(QuicConnectionProtocol):
    def __init__(self, quic):
        super().__init__(quic)
        self.http, self.answers = H3Connection(quic), {}

    def quic_event_received(self, event):
        for event in self.http.handle_event(event):
            done, headers, body = self.answers[event.stream_id]
            if isinstance(event, HeadersReceived):
                headers.update(event.headers)
            elif isinstance(event, DataReceived):
                body += event.data
            if event.stream_ended:
                done.set_result((headers, bytes(body)))

    async def ask(self, host, path, body=None, status=b"200"):
        stream, done = self._quic.get_next_available_stream_id(), asyncio.Future()
        self.answers[stream] = done, {}, bytearray()
        fields = {":method": "POST" if body else "GET", ":scheme": "https", ":authority": host, ":path": path}
        self.http.send_headers(stream, [(k.encode(), v.encode()) for k, v in fields.items()], end_stream=not body)
        if body:
            self.http.send_data(stream, body, end_stream=True)
        self.transmit()
        headers, body = await done
        assert headers[b":status"] == status, (path, headers, body[:200])
        return headers, body


def new_connection(name, **options):
    configuration = QuicConfiguration(alpn_protocols=["h3"], server_name=name, **options)
    configuration.load_verify_locations("ca.pem")
    return QuicConnection(configuration=configuration)


@asynccontextmanager
async def connect(name, port, **options):
    transport, client = await asyncio.get_running_loop().create_datagram_endpoint(
        lambda: Client(new_connection(name, **options)), local_addr=("0.0.0.0", 0))
    client.connect((NODE, port))
    await client.wait_connected()
    yield client
    client.close()
    transport.close()


def damage(client):
    """Changes a byte in every tenth datagram, behind the checksum of UDP."""
    chance, send = random.Random(1), client._transport.sendto

    def sendto(data, address):
        data = bytearray(data)
        data[chance.randrange(len(data))] ^= chance.random() < 0.1
        send(data, address)
    client._transport.sendto = sendto


async def main():
    for suite in [CipherSuite.AES_128_GCM_SHA256, CipherSuite.AES_256_GCM_SHA384, CipherSuite.CHACHA20_POLY1305_SHA256]:
        async with connect("rayos", 443, cipher_suites=[suite]) as client:
            assert (await client.ask("rayos", "/"))[1] == open("index", "rb").read()
            client.request_key_update()
            await client.ask("rayos", "/api/v1/mem/status", status=b"401")
    async with connect("rayos", 443) as client:
        await asyncio.gather(*[client.ask("rayos", "/") for _ in range(50)])
    async with connect("web.mesh", 8443) as client:
        assert (await client.ask("web.mesh", "/large"))[1] == LARGE
        damage(client)
        headers, body = await client.ask("web.mesh", "/echo", LARGE[:300_000])
        assert (headers[b"seen-proto"], body) == (b"https", LARGE[:300_000])


if sys.argv[2:] == ["flood"]:
    with socket.socket(type=socket.SOCK_DGRAM) as out:
        for _ in range(24):
            connection = new_connection("rayos")
            connection.connect((NODE, 443), 0)
            for datagram, address in connection.datagrams_to_send(0):
                out.sendto(datagram, address)
else:
    asyncio.run(asyncio.wait_for(main(), 240))
