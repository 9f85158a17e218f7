"""pyftpdlib on www, for anybody and for `me`. It prints its port, and writes each command to ftp.log.

With `old` it knows neither MLSD nor EPSV, and names another host for data. With `ftpes` and `ftps` it wants TLS for all. Some names of files make it misbehave.
The files `cut-control` and `cut-data` have it end the next connection of that kind where TLS is to begin.
"""
import os
import socket
import sys

from pyftpdlib.authorizers import DummyAuthorizer
from pyftpdlib.handlers import FTPHandler, TLS_DTPHandler, TLS_FTPHandler
from pyftpdlib.servers import FTPServer


class Cutting:
    def secure_connection(self, context):
        if not os.path.exists(self.sign):
            return super().secure_connection(context)
        os.remove(self.sign)
        self.socket.shutdown(socket.SHUT_WR)


class SecureData(Cutting, TLS_DTPHandler):
    sign = "cut-data"


class Secure(Cutting, TLS_FTPHandler):
    sign = "cut-control"
    dtp_handler = SecureData


class Handler(Secure if sys.argv[1].startswith("ftp") else FTPHandler):
    authorizer = DummyAuthorizer()
    auth_failed_timeout = 0.001
    banner = "A greeting that is so long that it takes more than one line, as those of public servers do."
    use_sendfile = False
    certfile, keyfile = "origin.crt", "origin.key"
    tls_control_required = tls_data_required = True
    asked = ""

    def handle(self):
        if sys.argv[1] == "ftps":
            self.secure_connection(self.ssl_context)
        else:
            super().handle()

    def handle_ssl_established(self):
        if sys.argv[1] == "ftps":
            super().handle()

    def pre_process_command(self, line, cmd, arg):
        with open("ftp.log", "a") as log:
            print(line, file=log)
        self.asked = arg if cmd == "SIZE" else self.asked
        if (cmd, self.asked) == ("SIZE", "endless"):
            self.push("213-" + "x\r\n" * 100_000)
        elif cmd == "CWD" and arg.startswith("wide"):
            self.asked = "wide"
            self.respond("250 There.")
        elif (cmd, self.asked) == ("MLSD", "wide"):
            self.push_dtp_data(b"".join(b"type=file; %d\r\n" % n for n in range(99_000)), cmd="MLSD")
        elif (cmd, self.asked) == ("EPSV", "bounce"):
            self.respond("229 Entering Extended Passive Mode (|||25|)")
        elif (cmd, self.asked) == ("REST", "cut-without-rest"):
            self.respond("502 Not here.")
        elif (cmd, self.asked) == ("REST", "cut-with-rest-refused"):
            self.respond("550 Not for this file.")
        elif cmd == "RETR" and arg.startswith("cut") and not os.path.exists(arg):
            open(arg, "w").close()
            with open("www/" + arg, "rb") as file:
                self.push_dtp_data(file.read(100_000), cmd="RETR")
        else:
            super().pre_process_command(line, cmd, arg)


if sys.argv[1] == "old":
    Handler.proto_cmds = {name: how for name, how in Handler.proto_cmds.items() if name not in ("MLSD", "EPSV")}
    Handler.masquerade_address = "127.0.0.2"  # Nothing listens there: the client must use the server's own address.
Handler.authorizer.add_anonymous("www")
Handler.authorizer.add_user("me", "s3cret", "www/home")
open("ftp.log", "a").close()
server = FTPServer(("127.0.0.1", 0), Handler)
print(server.address[1], flush=True)
server.serve_forever()
