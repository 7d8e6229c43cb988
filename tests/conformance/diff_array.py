"""Random array commands, with elements at the edges of each encoding."""

ELEMENTS = ["", "a", "1234567", "12345678x", "x" * 300, "0", "-0", "007", "-1", "20.0", "0.1", "0.2", "1.50", "-0.0",
            "1e3", "3.141592653589793", "0.000001", "100000000000000000000.0", "2305843009213693952",
            "9223372036854775807"]


def commands(w):
    def index():
        return str(w.random.randrange(12) + w.one([0, 0, 0, 4090]))

    def elements():
        return [w.one(ELEMENTS) for _ in range(w.random.randint(1, 4))]

    name, *arguments = w.one([
        ["ARSET", index(), *elements()], ["ARMSET", index(), w.one(ELEMENTS), index(), w.one(ELEMENTS)],
        ["ARINSERT", *elements()], ["ARRING", w.one("358"), *elements()], ["ARSEEK", index()], ["ARNEXT"], ["ARLEN"],
        ["ARCOUNT"], ["ARGET", index()], ["ARMGET", index(), index()], ["ARGETRANGE", *w.random.sample("0259", 2)],
        ["ARSCAN", index(), index()], ["ARDEL", index(), index()], ["ARDELRANGE", index(), index()],
        ["ARLASTITEMS", w.one("139"), *w.one([[], ["REV"]])], ["AROP", index(), index(), "MATCH", w.one(ELEMENTS)],
        ["AROP", index(), index(), w.one(["SUM", "MIN", "MAX", "AND", "OR", "XOR", "USED"])],
        ["ARGREP", index(), index(), w.one(["EXACT", "MATCH", "GLOB"]), w.one([*ELEMENTS, "*.*"]), "WITHVALUES"]])
    return [name, w.one(["{t}array1", "{t}array2"]), *arguments]
