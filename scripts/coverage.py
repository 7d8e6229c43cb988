"""Reports the line coverage of `make test` and of all levels from the profiles that `make coverage` has written.

    .venv/bin/python scripts/coverage.py target/coverage

The lines are those of our crates in the `slotward` binary, so test code does not count. The report also ranks the
process test files for `tests/quick.txt`. After editing that list, run this script again: it needs no new test run.
"""

import json
import os
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
CRATES = f"{ROOT}/crates/"
# Only the tools of Rust's own LLVM can read its profiles.
LLVM_TOOLS = Path(subprocess.check_output(["rustc", "--print", "target-libdir"], text=True).strip()).parent / "bin"
PROFDATA = str(LLVM_TOOLS / "llvm-profdata")
COV = str(LLVM_TOOLS / "llvm-cov")
# The share of the full coverage that `make test` must reach.
QUICK_SHARE_MIN = 0.9

# A source line, as `path:number`.
Line = str


@dataclass
class TestFile:
    name: str
    lines: set[Line]
    cpu_s: float
    elapsed_s: float


def line_counts(profiles: list[Path], programs: list[Path]) -> dict[Line, int]:
    """How often each line of the programs has run, according to the profiles."""
    with tempfile.NamedTemporaryFile() as merged:
        subprocess.run([PROFDATA, "merge", "--sparse", "--output", merged.name, *profiles], check=True)
        command = [COV, "export", "--format=lcov", "--skip-functions", "--skip-branches", "--num-threads=1"]
        command += [f"--instr-profile={merged.name}", *(f"--object={program}" for program in programs)]
        lcov = subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout
    counts = {}
    path = ""
    for record in lcov.splitlines():
        if record.startswith("SF:"):
            path = record.removeprefix("SF:")
        elif record.startswith("DA:") and path.startswith(CRATES):
            number, count = record.removeprefix("DA:").split(",")
            counts[f"{path.removeprefix(CRATES)}:{number}"] = int(count)
    return counts


def covered_lines(directory: Path, programs: list[Path]) -> set[Line]:
    """The lines that the profiles in a directory cover. Exporting takes seconds, so the result is saved there."""
    saved = directory / "lines.txt"
    if not saved.exists():
        profiles = list(directory.glob("*.profraw"))
        counts = line_counts(profiles, programs) if profiles else {}
        # LLVM derives most counts by subtraction. After a lost update between threads, one can wrap around.
        saved.write_text("".join(f"{line}\n" for line, count in counts.items() if 0 < count < 1 << 63))
    return set(map(sys.intern, saved.read_text().splitlines()))


def product_lines(directory: Path, binary: Path) -> set[Line]:
    """All lines of the binary. They are saved too, because the next build replaces it."""
    saved = directory / "product.txt"
    if not saved.exists():
        any_profile = next((directory / "process").rglob("*.profraw"))
        saved.write_text("".join(f"{line}\n" for line in line_counts([any_profile], [binary])))
    return set(saved.read_text().splitlines())


def built_programs(directory: Path) -> list[Path]:
    """The programs in Cargo's messages."""
    messages = map(json.loads, (directory / "artifacts.jsonl").read_text().splitlines())
    return sorted({Path(message["executable"]) for message in messages if message.get("executable")})


def read_test_file(directory: Path, name: str, binary: Path) -> TestFile:
    tests = [json.loads(line) for line in (directory / "times.jsonl").read_text().splitlines()]
    return TestFile(
        name=name,
        lines=covered_lines(directory, [binary]),
        cpu_s=sum(test["cpu_s"] for test in tests),
        elapsed_s=sum(test["elapsed_s"] for test in tests),
    )


def read_test_files(process: Path, binary: Path) -> list[TestFile]:
    directories = sorted(times.parent for times in process.rglob("times.jsonl"))
    with ThreadPoolExecutor(os.cpu_count()) as pool:
        return list(pool.map(lambda path: read_test_file(path, str(path.relative_to(process)), binary), directories))


def print_ranking(files: list[TestFile], by_unit_tests: set[Line], total: int, quick: list[str]) -> None:
    """Each row is the file that adds the most lines per second of CPU time to the rows above it."""
    print(f"{'new lines':>9}  {'share':>6}  {'CPU s':>6}  {'wall s':>6}  file (* is in tests/quick.txt)")
    new_lines = {file.name: file.lines - by_unit_tests for file in files}
    covered = len(by_unit_tests)
    remaining = list(files)
    while remaining:
        best = max(remaining, key=lambda file: len(new_lines[file.name]) / max(file.cpu_s, 1))
        remaining.remove(best)
        added = new_lines.pop(best.name)
        for lines in new_lines.values():
            lines -= added
        covered += len(added)
        mark = "*" if best.name in quick else " "
        print(f"{len(added):9}  {covered / total:6.1%}  {best.cpu_s:6.0f}  {best.elapsed_s:6.0f} {mark}{best.name}")


def main() -> None:
    directory = Path(sys.argv[1])
    unit_programs = built_programs(directory / "unit")
    binary = next(program for program in unit_programs if program.name == "slotward")
    product = product_lines(directory, binary)
    by_unit_tests = covered_lines(directory / "unit", unit_programs) & product
    by_simulator = covered_lines(directory / "simulator", built_programs(directory / "simulator")) & product
    files = read_test_files(directory / "process", binary)
    quick = (ROOT / "tests/quick.txt").read_text().splitlines()

    by_quick = by_unit_tests.union(*(file.lines for file in files if file.name in quick))
    by_all = by_unit_tests.union(by_simulator, *(file.lines for file in files))
    print_ranking(files, by_unit_tests, len(by_all), quick)
    print()
    for name, lines in [("unit tests", by_unit_tests), ("make test", by_quick), ("all levels", by_all)]:
        print(f"{name:14} {len(lines)} of {len(product)} lines: {len(lines) / len(product):.1%}")
    share = len(by_quick) / len(by_all)
    print(f"make test reaches {share:.1%} of the lines of all levels")
    if share < QUICK_SHARE_MIN:
        sys.exit(f"coverage: that is below {QUICK_SHARE_MIN:.0%}; add files to tests/quick.txt")


if __name__ == "__main__":
    main()
