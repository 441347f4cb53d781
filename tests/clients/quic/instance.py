"""An instance behind the mesh: serves the files of a directory, and returns what is posted."""
import os
import sys
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer


class Instance(SimpleHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def do_POST(self):
        body = b""
        if "Content-Length" in self.headers:
            body = self.rfile.read(int(self.headers["Content-Length"]))
        else:
            while chunk := self.rfile.read(int(self.rfile.readline(), 16) + 2)[:-2]:
                body += chunk
        self.send_response(200)
        self.send_header("Content-Length", len(body))
        self.send_header("Seen-Proto", self.headers["X-Forwarded-Proto"])
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass


os.chdir(sys.argv[1])
ThreadingHTTPServer.request_queue_size = 256
server = ThreadingHTTPServer(("", 9000), Instance)
print("listening", flush=True)
server.serve_forever()
