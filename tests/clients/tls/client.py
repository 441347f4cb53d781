"""Clients for tests/qemu/net/interop/tls.rs, polite and hostile. Arguments: the node's address, its root certificate, its token."""
import contextlib
import random
import socket
import ssl
import sys
import urllib.request

NODE, ROOT, TOKEN = sys.argv[1:]
ECHO_PORT = 7443
REQUEST = b"HEAD / HTTP/1.1\r\nHost: localhost\r\n\r\n"
context = ssl.create_default_context(cafile=ROOT)
context.verify_flags |= ssl.VERIFY_X509_STRICT
socket.setdefaulttimeout(120)
random.seed(1)


def dial(port=443):
    raw = socket.create_connection((NODE, port))
    raw.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return raw


def connect(port=443, session=None):
    return context.wrap_socket(dial(port), server_hostname=NODE, session=session, suppress_ragged_eofs=False)


def read(stream, is_enough):
    data = b""
    while not is_enough(data):
        piece = stream.recv(65536)
        assert piece, f"the connection ended after {len(data)} bytes"
        data += piece
    return data


def ask(stream, count=1):
    stream.sendall(REQUEST * count)
    assert read(stream, lambda data: data.count(b"\r\n\r\n") == count).count(b" 200 OK") == count


def echo(stream, size):
    data = random.randbytes(size)
    stream.sendall(data)
    assert read(stream, lambda echoed: len(echoed) >= size) == data


def hello():
    outgoing = ssl.MemoryBIO()
    with contextlib.suppress(ssl.SSLWantReadError):
        context.wrap_bio(ssl.MemoryBIO(), outgoing, server_hostname=NODE).do_handshake()
    return outgoing.read()


def expect_end(stream, data):
    with stream, contextlib.suppress(ConnectionError):
        stream.sendall(data)
        while stream.recv(65536):
            pass


def sessions_are_resumed():
    with connect() as first:
        ask(first)
        ask(first, 50)
        with connect(session=first.session) as second:
            for byte in REQUEST:
                second.send(bytes([byte]))
            read(second, lambda data: b"\r\n\r\n" in data)
            assert second.session_reused
        first.unwrap()


def a_new_certificate_breaks_no_connection():
    with connect(ECHO_PORT) as old:
        echo(old, 1)
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=context))
        headers = {"Authorization": f"Bearer {TOKEN}", "Origin": f"https://{NODE}"}
        opener.open(urllib.request.Request(f"https://{NODE}/api/v1/tls/reload", b"", headers)).read()
        for size in [1, 16383, 16384, 16385, 100_000, 300_000]:
            echo(old, size)
        with connect(ECHO_PORT) as new:
            assert new.getpeercert(True) != old.getpeercert(True)


def a_forged_record_gets_an_alert():
    with connect() as stream:
        ask(stream)
        socket.socket.sendall(stream, b"\x17\x03\x03\x00\x20" + bytes(32))
        try:
            raise AssertionError(stream.recv(1))
        except ssl.SSLError as error:
            assert "BAD_RECORD_MAC" in error.reason, error


def nonsense_ends_its_connection():
    endless = b"\x16\x03\x01\x00\x04\x01\x00\xff\x00" + b"\x16\x03\x01\x00\x01\x00" * 20_000
    for data in [REQUEST, b"\x16\x03\x01\xff\xff", b"\x17\x03\x03\x00\x00", hello() * 2, endless]:
        expect_end(dial(), data)
    for _ in range(100):
        data = bytearray(hello())
        # Behind the lengths of the record and the message, so that there is always an answer.
        data[random.randrange(9, 250)] = random.randrange(256)
        with dial() as stream, contextlib.suppress(ConnectionError):
            stream.sendall(data)
            stream.recv(1)


def others_are_served_during_a_flood():
    for data in [hello(), b"\x16\x03\x01\x40\x00" + bytes(16_000)]:
        with contextlib.ExitStack() as held, connect() as old:
            ask(old)
            for _ in range(500):
                with contextlib.suppress(ConnectionError):
                    held.enter_context(dial()).sendall(data)
            with connect() as new:
                ask(new)
            ask(old)


sessions_are_resumed()
a_new_certificate_breaks_no_connection()
a_forged_record_gets_an_alert()
nonsense_ends_its_connection()
others_are_served_during_a_flood()
