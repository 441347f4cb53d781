"""aiosmtpd with a login, on two ports: STARTTLS with AUTH PLAIN, and implicit TLS with AUTH LOGIN.

A third port serves HTTPS. Prints the ports, and then a line for each mail or request.
The certificate is in the current directory.
"""

import asyncio
import email
import email.policy
import http.server
import json
import ssl

from aiosmtpd.smtp import SMTP, AuthResult


class Handler:
    async def handle_RCPT(self, server, session, envelope, address, options):
        if address.startswith("nobody@"):
            return "550 no such user"
        envelope.rcpt_tos.append(address)
        return "250 OK"

    async def handle_DATA(self, server, session, envelope):
        mail = email.message_from_bytes(envelope.content, policy=email.policy.strict)
        assert session.authenticated and mail["Date"].datetime and mail["Message-ID"]
        print(mail["Subject"], flush=True)
        return "250 OK"


class Webhook(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.accept(self.path)

    def do_POST(self):
        body = self.rfile.read(int(self.headers["Content-Length"]))
        if self.path == "/ntfy":
            self.accept(self.headers["Title"])
        else:
            assert self.headers["Content-Type"] == "application/json"
            field = {"/slack": "text", "/discord": "content", "/webhook": "status"}[self.path]
            self.accept(json.loads(body)[field].split(": this")[0])

    def accept(self, line):
        assert self.headers["Authorization"] == "Bearer s3cret"
        print(line, flush=True)
        self.send_response(204)
        self.end_headers()


def authenticate(server, session, envelope, mechanism, login):
    return AuthResult(success=tuple(login) == (b"ada", b"correct horse"), handled=False)


async def listen(implicit_tls, **options):
    def session():
        return SMTP(Handler(), hostname="mail.test", authenticator=authenticate, **options)

    server = await asyncio.get_running_loop().create_server(session, "127.0.0.1", 0, ssl=implicit_tls)
    return server.sockets[0].getsockname()[1]


async def main():
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain("mail.pem", "mail.key")
    starttls = await listen(None, tls_context=tls, require_starttls=True)
    implicit = await listen(tls, auth_require_tls=False, auth_exclude_mechanism=["PLAIN"])
    https = http.server.HTTPServer(("127.0.0.1", 0), Webhook)
    https.socket = tls.wrap_socket(https.socket, server_side=True)
    print(starttls, implicit, https.server_port, flush=True)
    await asyncio.to_thread(https.serve_forever)


asyncio.run(main())
