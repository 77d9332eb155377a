"""Usage: position.py FILE [FILTER]. With a filter, read one message and save the position. Without, resume there."""

import os
import pathlib
import sys

import chorale

file, filters = pathlib.Path(sys.argv[1]), sys.argv[2:]
token = pathlib.Path("program.token").read_text().strip()
with chorale.dial("127.0.0.1:" + os.environ["PORT_HTTP"], tls_ca="certs/ca.crt", token=token) as client:
    start = chorale.first() if filters else chorale.resume(file.read_text())
    with client.subscribe(*filters, start=start, until_tip=True) as subscription:
        for message in subscription:
            print("seq", message.seq, message.topic, message.payload)
            if filters:
                file.write_text(str(message.position))
                break
