"""Answers as a node's agent does, and appends each Event to the file `events` as: POD REASON MESSAGE

Pods named probed* have a default liveness probe. The only Service is store.team, at 10.96.0.5 with the port 8101.
"""

import json
import socketserver
from pathlib import Path


class Agent(socketserver.StreamRequestHandler):
    def handle(self) -> None:
        [(kind, asked)] = json.load(self.rfile).items()
        answer: dict[str, object] = {}
        if kind == "volume":
            with Path("events").open("a") as events:
                print(asked["name"], asked["reason"], asked["message"], file=events)
        elif kind == "volumeNeeds" and asked["pod"].startswith("probed"):
            answer = {"probeSeconds": 20}
        elif kind == "service":
            exists = asked == {"namespace": "team", "name": "store"}
            answer = {"address": "10.96.0.5", "ports": [8101]} if exists else {"address": None, "ports": []}
        self.wfile.write(json.dumps(answer).encode())


socketserver.ThreadingUnixStreamServer("/run/d7y-agent.sock", Agent).serve_forever()
