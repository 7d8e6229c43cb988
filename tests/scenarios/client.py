"""The applications' client. It finds the server for each key, repeats nothing but redirects, and reports each error."""

import binascii
import collections
import contextlib
import time
from typing import NamedTuple

from support import resp

SLOTS = 16384
TIMEOUT_S = 30
MAX_REDIRECTS = 20
# Where a command has its first key, if not in its first argument. None if it has no key.
KEY_POSITIONS = {"EVAL": 3, "EVAL_RO": 3, "FCALL": 3, "XGROUP": 2, "BITOP": 2, "XREADGROUP": -2, "COMMAND": None}
_SET = b"*3\r\n$3\r\nSET\r\n$%d\r\n%b\r\n$%d\r\n%b\r\n"
_SET_WITH_TTL = b"*5" + _SET[2:] + b"$2\r\nPX\r\n$%d\r\n%b\r\n"


class Failed(Exception):
    """A command got an error or no reply. Whether it and the rest of its batch have run is unknown."""


class Error(NamedTuple):
    at: float
    # The first word of the reply, `disconnect` or `interrupted`.
    code: str
    text: str
    # When the client's previous request ended. A client that was idle since learns of an event late.
    idle_since: float


def slot_of(key):
    key = key.encode() if isinstance(key, str) else key
    start = key.find(b"{")
    end = key.find(b"}", start + 1)
    if start >= 0 and end > start + 1:
        key = key[start + 1:end]
    return binascii.crc_hqx(key, 0) % SLOTS


def _slot_of_command(command):
    position = KEY_POSITIONS.get(command[0], 1)
    is_keyless = position is None or position >= len(command) or (position == 3 and command[2] == 0)
    return 0 if is_keyless else slot_of(command[position])


def _first_error(reply):
    if isinstance(reply, resp.Error):
        return reply
    if isinstance(reply, list):
        return next((item for item in reply if isinstance(item, resp.Error)), None)
    return None


class Client:
    """For one thread. `discover` returns the port of each slot's server, and `greeting` runs on new connections."""

    def __init__(self, discover, errors=None, greeting=()):
        self._discover = discover
        self._greeting = greeting
        self._ports = None
        self._connections = {}
        self.errors = [] if errors is None else errors
        self.sent_bytes = 0
        # When the request was sent whose reply is awaited, and to which port.
        self.waiting = None
        # {port: when it last replied}
        self._replied_at = {}
        self._idle_since = time.monotonic()

    def close(self):
        for connection in self._connections.values():
            connection.close()
        self._connections.clear()
        self._replied_at.clear()
        self._ports = None

    def call(self, *command):
        return self.pipeline([command])[0]

    def pipeline(self, commands):
        return [replies[0] for replies in self._run([[command] for command in commands])]

    def transaction(self, commands):
        return self.transactions([commands])[0]

    def transactions(self, transactions):
        """Returns the replies of each EXEC."""
        return [replies[-1] for replies in self._run([[("MULTI",), *each, ("EXEC",)] for each in transactions])]

    def set_many(self, items):
        """`items` are a key without a hash tag, a value and a TTL or None. This takes a tenth of `pipeline`'s time."""
        self._port(0)
        by_port = collections.defaultdict(list)
        for item in items:
            by_port[self._ports[binascii.crc_hqx(item[0], 0) % SLOTS]].append(item)
        for port, batch in by_port.items():
            request = b"".join([_SET_WITH_TTL % (len(key), key, len(value), value, len(ttl), ttl) if ttl
                                else _SET % (len(key), key, len(value), value) for key, value, ttl in batch])
            with self._sending(port, request) as connection:
                replies = [connection.file.readline() for _ in batch]
                if not replies[-1]:
                    raise ConnectionError("the server closed the connection")
            if refused := [(item, reply) for item, reply in zip(batch, replies, strict=True) if reply != b"+OK\r\n"]:
                for (key, _, _), reply in refused:
                    self._redirect([resp.Error(reply[1:-2])], slot_of(key))
                self.pipeline([("SET", key, value, *(("PX", ttl) if ttl else ())) for (key, value, ttl), _ in refused])
        self._idle_since = time.monotonic()

    def port_of(self, key):
        return self._port(slot_of(key))

    def fail(self, code, text):
        self.errors.append(Error(time.monotonic(), code, text[:200], self._idle_since))
        self._idle_since = time.monotonic()
        self.close()
        raise Failed(text)

    def _port(self, slot):
        if self._ports is None:
            try:
                self._ports = self._discover()
            except (OSError, LookupError) as error:
                self.fail("disconnect", f"found no server: {error!r}")
        return self._ports[slot]

    def _run(self, units):
        """A unit is a command, or all commands of a transaction. Returns the replies of each."""
        slots = [_slot_of_command(unit[len(unit) > 1]) for unit in units]
        results = [None] * len(units)
        pending = [(index, self._port(slot), False) for index, slot in enumerate(slots)]
        for _ in range(MAX_REDIRECTS):
            by_port = collections.defaultdict(list)
            for index, port, is_asking in pending:
                by_port[port].append((index, [("ASKING",)] * is_asking + units[index]))
            pending = []
            for port, batch in by_port.items():
                for (index, _), replies in zip(batch, self._exchange(port, batch), strict=True):
                    results[index] = replies[-len(units[index]):]
                    if redirect := self._redirect(replies, slots[index]):
                        pending.append((index, *redirect))
            if not pending:
                self._idle_since = time.monotonic()
                return results
            time.sleep(0.005)
        return self.fail("MOVED", f"still redirected after {MAX_REDIRECTS} attempts")

    def _redirect(self, replies, slot):
        """Returns the port to repeat the unit on, and whether that needs ASKING. Raises for any other error."""
        error = next(filter(None, map(_first_error, replies)), None)
        if error is None:
            return None
        text = error.decode(errors="replace")
        code = text.removeprefix("EXECABORT Transaction discarded because of: ").partition(" ")[0]
        if text.startswith("ERR The script was interrupted"):
            code = "interrupted"
        if code not in ("MOVED", "ASK"):
            self.fail(code, text)
        port = int(text.rpartition(":")[2])
        if code == "MOVED":
            self._ports[slot] = port
        return port, code == "ASK"

    def _exchange(self, port, batch):
        request = b"".join(resp.encode(command) for _, unit in batch for command in unit)
        with self._sending(port, request) as connection:
            return [[connection.read() for _ in unit] for _, unit in batch]

    @contextlib.contextmanager
    def _sending(self, port, request):
        """The block reads the replies."""
        try:
            if port not in self._connections:
                self._connections[port] = resp.Connection(port, timeout=TIMEOUT_S)
                for command in self._greeting:
                    self._connections[port].call(*command)
            connection = self._connections[port]
            self.waiting = time.monotonic(), port
            connection.send(request)
            self.sent_bytes += len(request)
            yield connection
            self._replied_at[port] = time.monotonic()
        except OSError as error:
            # One connection can be idle while the client uses others.
            self._idle_since = min(self._idle_since, self._replied_at.pop(port, self._idle_since))
            self.fail("timeout" if isinstance(error, TimeoutError) else "disconnect", f"{port}: {error}")
        finally:
            self.waiting = None


def one_server(port):
    return [port] * SLOTS


def ask(port, *command, timeout_s=2):
    """One command on a connection of its own. An error reply raises OSError."""
    connection = resp.Connection(port, timeout=timeout_s)
    try:
        reply = connection.call(*command)
    finally:
        connection.close()
    if isinstance(reply, resp.Error):
        raise OSError(f"{command[0]} on {port}: {reply!r}")
    return reply


def ask_any(ports, *command):
    """The first reply that is neither an error nor empty."""
    problem = LookupError(f"no reply to {command}")
    for port in ports:
        try:
            if reply := ask(port, *command, timeout_s=0.5):
                return reply
        except OSError as error:
            problem = error
    raise problem


def info(port, *sections, timeout_s=10):
    lines = ask(port, "INFO", *sections, timeout_s=timeout_s).decode().splitlines()
    return dict(line.split(":", 1) for line in lines if ":" in line)


def slot_owners(seeds):
    ports = [None] * SLOTS
    for first, last, master, *_ in ask_any(seeds, "CLUSTER", "SLOTS"):
        ports[first:last + 1] = [master[1]] * (last + 1 - first)
    if None in ports:
        raise LookupError(f"slot {ports.index(None)} has no owner")
    return ports
