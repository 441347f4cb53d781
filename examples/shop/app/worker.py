"""Writes an invoice for each new order."""

import os
import time

import database

while True:
    done = database.call("INCRBY", "invoiced", 0)
    for number, product in enumerate(database.call("LRANGE", "orders", done, -1), done + 1):
        with open(f"/invoices/{number}.txt", "w") as invoice:
            print(f"Invoice {number}: one {product}", file=invoice, flush=True)
            # Otherwise a power cut could lose an invoice that the database counts as written.
            os.fsync(invoice.fileno())
        database.call("SET", "invoiced", number)
        print(f"wrote invoice {number}")
    time.sleep(2)
