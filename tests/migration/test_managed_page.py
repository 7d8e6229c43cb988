"""Every example of docs/operate/managed.md, against a Redis with TLS and without `PSYNC`."""

import os
import pathlib
import subprocess
import sys

import pytest

from migration.test_restricted import hidden
from support import harness
from support.certificates import Authority
from support.harness import eventually
from support.pages import blocks

EXAMPLES = [(section, "\n".join(lines)) for section, _, lines in blocks("managed")]
CREATE_USER, FOLLOW = EXAMPLES[0][1], EXAMPLES[1][1]
# Checks a request against AWS's description of its API, and applies it a moment later, as the services do.
AWS = f"""#!{sys.executable}
import os, subprocess, sys
import botocore.session, botocore.validate

camel = lambda word: word.title().replace("-", "")
service, operation, *words = sys.argv[1:]
request = {{camel(name): value for name, value in zip(words[::2], words[1::2])}}
shape = botocore.session.get_session().get_service_model(service).operation_model(camel(operation)).input_shape
botocore.validate.validate_parameters(request, shape)
rules = ["-@all", "resetkeys", *request["AccessString"].split()]
user = request.get("UserId") or request["UserName"]
command = ["redis-cli", "-u", os.environ["ADMIN"], "ACL", "SETUSER", user, *rules]
subprocess.Popen(["sh", "-c", 'sleep 0.3; exec "$@"', "sh", *command], stdout=subprocess.DEVNULL)
"""


class Reader:
    """Runs the page's commands, with this test's addresses in place of the page's."""

    def __init__(self, folder, start_peer, start_node):
        self.folder, port = pathlib.Path(folder), harness.free_port()
        authority = Authority(self.folder / "ca")
        users = [word for name in ("admin", "app", "default")
                 for word in ("--user", name, "on", ">PASSWORD", "~*", "&*", "+@all")]
        self.source = start_peer("redis-7.0", *hidden()[:9], "--tls-port", port, "--tls-auth-clients", "no",
                                 *authority.server_options(extensions="subjectAltName=DNS:localhost"), *users[:-7])
        self.source.call("ACL", "SETUSER", *users[-6:])
        self.target = start_node()
        self.addresses = {"source:6379": f"localhost:{port}", "10.0.1.1:7000": self.target.address}
        (self.folder / "slotward").symlink_to(harness.BINARY)
        for name, script in {"aws": AWS, "systemctl": "#!/bin/sh\n"}.items():
            (self.folder / name).write_text(script)
            (self.folder / name).chmod(0o755)
        self.environment = {**os.environ, "PATH": f"{folder}:{os.environ['PATH']}", "TMPDIR": str(folder),
                            "SSL_CERT_FILE": str(authority.trusted), "ADMIN": f"rediss://admin:PASSWORD@localhost:{port}"}

    def start(self, example):
        for theirs, ours in self.addresses.items():
            example = example.replace(theirs, ours)
        return subprocess.Popen(["sh", "-c", f"exec {example}"], env=self.environment, text=True,
                                stdout=subprocess.PIPE, stderr=subprocess.STDOUT)

    def run(self, example):
        process = self.start(example)
        output = process.communicate(timeout=120)[0]
        assert process.returncode == 0, output
        return output

    def as_app(self, command):
        return self.start(f"redis-cli -u rediss://app:PASSWORD@source:6379 {command}").communicate()[0]


@pytest.mark.parametrize(("section", "example"), EXAMPLES[2:], ids=[section for section, _ in EXAMPLES[2:]])
def test_the_example_works(section, example, folder, start_peer, start_node, cleanup):
    reader = Reader(folder, start_peer, start_node)
    assert "OK" in reader.run(CREATE_USER)
    assert "OK" in reader.as_app("SET key value")
    if "--cutover" not in example:
        assert "OK" in reader.run(example)
        return
    if section == "Steps":
        cleanup.callback(reader.start(FOLLOW).kill)
        eventually(lambda: reader.target.call("EXISTS", "key"), "the first copy")
    output = reader.run(example)
    assert reader.target.call("GET", "key") == "value"
    if "--unverified-fence" not in example:
        assert "the target has every write" in output and "NOPERM" in reader.as_app("SET key later")
        reader.run(example.partition("--unfence ")[2].strip('"'))
        eventually(lambda: "OK" in reader.as_app("SET key later"), "--unfence to work")
