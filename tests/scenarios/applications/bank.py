"""Transfers by MULTI, script and function, some of them slow. Each branch's sum is constant in every copy."""

from .base import Application, Service

BRANCHES = 16
ACCOUNTS = 8
OPENING_BALANCE = 1000
# Between its two writes, a slow transfer reads an account many times, and computes a risk score. On a busy machine
# it gives up after half a second: the other clients wait for it, and that wait is the application's own doing.
TRANSFER = """redis.call('HINCRBY', KEYS[1], 'balance', -ARGV[1])
              local function now() local time = redis.call('TIME') return time[1] + time[2] / 1e6 end
              local deadline, risk = now() + 0.5, 0
              for read = 1, tonumber(ARGV[2]) do
                  if read % 1000 == 0 and now() > deadline then break end
                  redis.call('HGET', KEYS[2], 'balance')
              end
              for _ = 1, ARGV[2] / 1000 do
                  if now() > deadline then break end
                  for n = 1, 100000 do risk = risk + n end
              end
              return redis.call('HINCRBY', KEYS[2], 'balance', ARGV[1])"""
LIBRARY = f"#!lua name=bank\nredis.register_function('transfer', function(KEYS, ARGV) {TRANSFER} end)"
SLOW_READS = 80_000


class Bank(Application):
    pace = 50
    survives_replay = True

    def _accounts(self, branch):
        return [self.shape.key(f"{{branch:{branch}}}:account:{number}") for number in range(ACCOUNTS)]

    def set_up(self, client):
        for branch in range(BRANCHES):
            client.pipeline([("HSET", account, "balance", OPENING_BALANCE, "owner", self.shape.value(number))
                             for number, account in enumerate(self._accounts(branch))])
        client.load_functions(LIBRARY)

    def services(self):
        # Each calm phase of a run gets a slow transfer, so that their costs can be compared.
        return [Service("teller", self.step, self.pace), Service("batch", self._transfer_slowly, 0.7),
                Service("auditor", self._audit_one, 10, is_read_only=True)]

    def _choose(self, branch):
        return *self.random.sample(self._accounts(branch), 2), self.random.randint(1, 100)

    def step(self, client):
        source, target, amount = self._choose(self.random.randrange(BRANCHES))
        way = self.random.randrange(3)
        if way == 0:
            client.transaction([("HINCRBY", source, "balance", -amount), ("HINCRBY", target, "balance", amount)])
        elif way == 1:
            client.call("EVAL", TRANSFER, 2, source, target, amount, 0)
        else:
            client.call("FCALL", "transfer", 2, source, target, amount, 0)

    def _transfer_slowly(self, client):
        source, target, amount = self._choose(self.random.randrange(BRANCHES))
        client.call("EVAL", TRANSFER, 2, source, target, amount, SLOW_READS)

    def _audit_one(self, client):
        self._audit(client, self.random.randrange(BRANCHES), "the live data")

    def _audit(self, client, branch, where):
        balances = client.transaction([("HGET", account, "balance") for account in self._accounts(branch)])
        if self.expect(None not in balances, f"an account is missing in {where}"):
            total = sum(map(int, balances))
            self.expect(total == ACCOUNTS * OPENING_BALANCE, f"a branch holds {total} in {where}")

    def check(self, copy):
        for branch in range(BRANCHES):
            if copy.is_atomic:
                self._audit(copy.client, branch, copy.name)
            owners = copy.client.pipeline([("HGET", account, "owner") for account in self._accounts(branch)])
            self.expect(owners == [self.shape.value(number) for number in range(ACCOUNTS)],
                        f"an account has lost its owner in {copy.name}")
