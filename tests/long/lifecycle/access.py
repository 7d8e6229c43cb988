"""Passwords, certificates, and connections that use them."""

import contextlib
import socket
import ssl

from support import resp
from support.certificates import Authority


class Refused(OSError):
    """An error reply."""


class Connection(resp.Connection):
    def __init__(self, address, context, timeout_s):
        host, _, port = address.rpartition(":")
        self.socket = socket.create_connection((host, int(port)), timeout_s)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if context:
            self.socket = context.wrap_socket(self.socket)
        self.file = self.socket.makefile("rb")

    def call(self, *arguments):
        reply = super().call(*arguments)
        if isinstance(reply, resp.Error):
            raise Refused(reply.decode())
        return reply.decode() if isinstance(reply, bytes) else reply


def write_atomically(path, text):
    draft = path.with_suffix(".draft")
    draft.write_text(text)
    draft.replace(path)


def tls_context(trusted, identity):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.load_verify_locations(trusted)
    context.load_cert_chain(identity)
    return context


class Access:
    """All machines share the files. The application's user is `app`."""

    def __init__(self, folder, deployment):
        self.folder = folder
        self.passwords = {"app": "app-secret-0-"}
        self.password_file = folder / "admin.pass"
        if deployment.password:
            self.set_password("default", "default-secret-0-")
        # The key is in the certificate's file, so that both change at once.
        self.trusted, self.identity = folder / "trusted.pem", folder / "identity.pem"
        self.authorities, self.context = [], None
        if deployment.tls:
            authority = self.new_authority()
            self.install(trusted=[authority], issuer=authority)

    def set_password(self, user, password):
        self.passwords[user] = password
        if user == "default":
            write_atomically(self.password_file, password)

    def new_authority(self):
        authority = Authority(self.folder / f"authority{len(self.authorities)}")
        authority.identity = authority.folder / "identity.pem"
        authority.identity.write_text("".join(path.read_text() for path in authority.issue("member")))
        self.authorities.append(authority)
        return authority

    def install(self, trusted, issuer):
        write_atomically(self.trusted, "".join(authority.trusted.read_text() for authority in trusted))
        write_atomically(self.identity, issuer.identity.read_text())
        self.context = tls_context(self.trusted, self.identity)

    def tls_options(self):
        files = ["--cacert", self.trusted, "--cert", self.identity, "--key", self.identity]
        return ["--tls", *files] if self.context else []

    def tool_options(self):
        return self.tls_options() + (["--pass-file", self.password_file] if "default" in self.passwords else [])

    def connect(self, address, user="default", timeout_s=5, context=None):
        connection = Connection(address, context or self.context, timeout_s)
        if user in self.passwords:
            try:
                connection.call("AUTH", user, self.passwords[user])
            except OSError:
                connection.close()
                raise
        return connection

    def call(self, address, *command, **options):
        with contextlib.closing(self.connect(address, **options)) as connection:
            return connection.call(*command)
