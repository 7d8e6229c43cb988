"""Key files for encryption at rest, and a search for what it should have hidden."""

import base64
import contextlib
import fnmatch
import os
import pathlib

PLAINTEXT = "plaintext"
VARIABLE = "SLOTWARD_ENCRYPTION_KEY_FILE"
# The files that the manual lists as not encrypted. A new kind of file must be encrypted, or be added here.
READABLE = ("output.log", "*.manifest", "slotward-node-*", "slotward-sentinels-*", "slotward-*backup-*",
            "slotward-members-*", "retired", "sentinel.id", "features", "formation", "reached*", "revocations",
            "*probe*")


def new_key():
    return base64.b64encode(os.urandom(32)).decode()


class KeyFile:
    def __init__(self, folder, *lines):
        self.path = pathlib.Path(folder) / "encryption.keys"
        self.options = ("--encryption-key-file", str(self.path))
        self.write(*lines or [new_key()])

    def write(self, *lines):
        """Atomically, because processes may be starting."""
        self.lines = lines
        self.path.with_suffix(".new").write_text("".join(f"{line}\n" for line in lines))
        self.path.with_suffix(".new").rename(self.path)

    def put_first(self, line):
        self.write(line, *self.lines)

    def keep_first(self):
        self.write(self.lines[0])


def contents(*folders):
    found = {}
    for path in (path for folder in folders for path in folder.rglob("*") if path.is_file()):
        # A running process may just have replaced it.
        with contextlib.suppress(FileNotFoundError):
            found[path] = path.read_bytes()
    return {path: content for path, content in found.items() if path.name != "output.log"}


def assert_encrypted(processes, *markers):
    """Checks the format too, since compression would also hide a marker. Returns the encrypted files."""
    encrypted = []
    for path, content in contents(*(process.folder for process in processes)).items():
        assert not [marker for marker in markers if marker.encode() in content], path
        name = path.name.removeprefix(".").removesuffix(".tmp")
        if content and not any(fnmatch.fnmatch(name, pattern) for pattern in READABLE):
            assert content.startswith(b"SWEN"), path
            encrypted.append(path)
    assert encrypted
    return encrypted
