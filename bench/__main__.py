"""The entry point: `python -m bench NAME [OPTIONS]`. Without a name, lists the benchmarks."""

import ast
import os
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
TOPICS = ("node", "cluster", "stack")


def main() -> None:
    files = [file for topic in TOPICS for file in sorted(ROOT.glob(f"bench/{topic}/[a-z]*.py"))]
    benchmarks = {file.stem.replace("_", "-"): file for file in files}
    if sys.argv[1:] in ([], ["-h"], ["--help"]):
        for name, file in benchmarks.items():
            summary = (ast.get_docstring(ast.parse(file.read_text())) or "").partition("\n")[0]
            print(f"{name:16}{summary.partition(': `make')[0]}")
        return
    name, *options = sys.argv[1:]
    if name not in benchmarks:
        sys.exit(f"unknown benchmark {name!r}; choose from {', '.join(benchmarks)}")
    file = benchmarks[name]
    # In the environment, because some benchmarks start Python processes of their own.
    os.environ["PYTHONPATH"] = os.pathsep.join([str(ROOT), str(ROOT / "tests")])
    os.environ.setdefault("BINARY", str(ROOT / "target/release/slotward"))
    os.execv(sys.executable, [sys.executable, "-m", f"bench.{file.parent.name}.{file.stem}", *options])


if __name__ == "__main__":
    main()
