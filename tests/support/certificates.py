"""Certificates for tests, made with the openssl command when they are needed."""

import pathlib
import subprocess


def _openssl(*arguments, **options):
    subprocess.run(["openssl", *map(str, arguments)], check=True, capture_output=True, **options)


class Authority:
    """A folder with an authority's certificate, `ca.crt`, and those that it has issued."""

    def __init__(self, folder, curve="P-256"):
        self.folder = pathlib.Path(folder)
        self.curve = curve
        self.folder.mkdir(parents=True, exist_ok=True)
        self.trusted = self.folder / "ca.crt"
        _openssl("req", "-x509", "-newkey", "ec", "-pkeyopt", f"ec_paramgen_curve:{curve}", "-nodes",
                 "-days", 30, "-subj", "/O=Tests/CN=Authority", "-keyout", self.folder / "ca.key",
                 "-out", self.trusted)

    def issue(self, name, extensions="subjectAltName=DNS:elsewhere", key="ec", days=30):
        """(certificate, key) of `name`, made once. Without extensions it is of version 1, as Redis's are."""
        certificate, key_file = self.folder / f"{name}.crt", self.folder / f"{name}.key"
        if certificate.exists():
            return certificate, key_file
        form = ["-newkey", "ec", "-pkeyopt", f"ec_paramgen_curve:{self.curve}"] if key == "ec" else ["-newkey", key]
        request = self.folder / f"{name}.csr"
        _openssl("req", "-new", *form, "-nodes", "-subj", f"/O=Tests/CN={name}",
                 "-keyout", key_file, "-out", request)
        more = []
        if extensions:
            (self.folder / "extensions").write_text(extensions)
            more = ["-extfile", self.folder / "extensions"]
        _openssl("x509", "-req", "-in", request, "-CA", self.trusted, "-CAkey", self.folder / "ca.key",
                 "-CAcreateserial", "-days", days, "-out", certificate, *more)
        return certificate, key_file

    def encrypt(self, key, password):
        """The key once more, behind a password."""
        encrypted = key.with_suffix(".encrypted")
        _openssl("pkcs8", "-topk8", "-in", key, "-out", encrypted, "-passout", f"pass:{password}")
        return encrypted

    def server_options(self, name="server", **how):
        """What a server is started with that shows the certificate of `name`."""
        certificate, key = self.issue(name, **how)
        return ["--tls-cert-file", certificate, "--tls-key-file", key, "--tls-ca-cert-file", self.trusted]

    def client_options(self, name=None, **how):
        """What redis-py connects with; with a `name` it shows a certificate."""
        options = dict(ssl=True, ssl_ca_certs=str(self.trusted), ssl_check_hostname=False, retry=None)
        if name:
            certificate, key = self.issue(name, **how)
            options |= dict(ssl_certfile=str(certificate), ssl_keyfile=str(key))
        return options
