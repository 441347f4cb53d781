"""Servers for tests/qemu/net/interop/tls.rs. The argument is the directory with their files and certificates."""
import os
import socketserver
import ssl
import sys
import threading
from http.server import SimpleHTTPRequestHandler


class Files(SimpleHTTPRequestHandler):
    def do_GET(self):
        if self.path != "/downgrade":
            return super().do_GET()
        self.send_response(302)
        self.send_header("Location", "http://10.77.0.1:9000/")
        self.end_headers()


class Echo(socketserver.BaseRequestHandler):
    def handle(self):
        while data := self.request.recv(65536):
            self.request.sendall(data)


def serve(port, handler, name=None, version=ssl.TLSVersion.TLSv1_3):
    server = socketserver.ThreadingTCPServer(("", port), handler)
    if name:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.maximum_version = version
        context.load_cert_chain(f"{name}.crt", f"{name}.key")
        server.socket = context.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False)
    threading.Thread(target=server.serve_forever).start()


os.chdir(sys.argv[1])
serve(9000, Files)
serve(9001, Echo, "p256")
serve(9002, Files, "p256", ssl.TLSVersion.TLSv1_2)
for port, name in enumerate(["p256", "p384", "ed25519", "rsa"], 9010):
    serve(port, Files, name)
print("listening", flush=True)
threading.Event().wait()
