"""Takes orders at POST /orders/PRODUCT, and lists them at GET /."""

from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import database

PRODUCTS = ["coffee", "tea"]


class Shop(BaseHTTPRequestHandler):
    def do_GET(self):
        orders = database.call("LRANGE", "orders", 0, -1)
        lines = [f"orders: {len(orders)}"]
        for number, product in enumerate(orders, 1):
            has_invoice = Path(f"/invoices/{number}.txt").exists()
            lines.append(f"{number}: {product}, {'invoiced' if has_invoice else 'no invoice'}")
        self.answer(200, "\n".join(lines))

    def do_POST(self):
        product = self.path.removeprefix("/orders/")
        if product not in PRODUCTS:
            return self.answer(404, f"we sell only {' and '.join(PRODUCTS)}")
        number = database.call("RPUSH", "orders", product)
        self.answer(201, f"order {number}: {product}")

    def answer(self, status, text):
        body = f"{text}\n".encode()
        self.send_response(status)
        self.send_header("Content-Type", "text/plain")
        self.send_header("Content-Length", len(body))
        self.end_headers()
        self.wfile.write(body)


database.call("PING")
print("listening on port 3000")
ThreadingHTTPServer(("", 3000), Shop).serve_forever()
