"""Serves the working directory. Port 8000 answers only the first GET of a file, and port 8001 one at a time. The others get 429."""

import http.server
import threading
import time

PARTS = 400
# The seconds that a port's first file takes. They exceed the time after which a peer cancels a download, and that of a client's retries.
SECONDS = {8000: 35, 8001: 50}
TURNS = {port: threading.Lock() for port in SECONDS}


class Handler(http.server.SimpleHTTPRequestHandler):
    def do_GET(self):
        port = self.server.server_port
        if self.path.endswith("/"):
            super().do_GET()
        elif not TURNS[port].acquire(blocking=False):
            self.send_error(429)
        else:
            try:
                with self.send_head() as file:
                    self.send_slowly(file.read(), SECONDS.pop(port, 0))
            finally:
                if port == 8001:
                    TURNS[port].release()

    def end_headers(self):
        # A file that has only a date and a length needs a second GET, for its sample.
        if self.server.server_port == 8000:
            self.send_header("ETag", f'"{"a" * 32}"')
        super().end_headers()

    def send_slowly(self, data, seconds):
        step = len(data) // PARTS
        for start in range(0, len(data), step):
            time.sleep(seconds / PARTS)
            self.wfile.write(data[start : start + step])


for each in TURNS:
    threading.Thread(target=http.server.ThreadingHTTPServer(("127.0.0.1", each), Handler).serve_forever).start()
