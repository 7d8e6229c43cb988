"""What a released binary is made of: an SBOM (CycloneDX) and the licences of others, for packages.

    scripts/components.py FOLDER [TARGET]

writes FOLDER/sbom.cdx.json and FOLDER/THIRD-PARTY-LICENSES. Cargo names the crates that are linked for this target,
without those that only tests or builds need. A tool that writes SBOMs (cargo-cyclonedx) would be a hundred crates to
build, and the licences' texts would still be missing.
"""

import json
import pathlib
import subprocess
import sys
from collections.abc import Iterator
from typing import Any

Json = dict[str, Any]

ROOT = pathlib.Path(__file__).resolve().parent.parent
PROGRAM = "slotward"
# Crates that say nothing themselves have the text in files with these beginnings.
TEXTS = ("LICENSE", "LICENCE", "COPYING", "NOTICE", "COPYRIGHT", "UNLICENSE")
# The console's page is in the program, too, and with it what its makers vendored.
PAGE = ROOT / "crates/access/console"


def cargo(*arguments: str) -> str:
    done = subprocess.run(["cargo", *arguments], cwd=ROOT, text=True, stdout=subprocess.PIPE, check=True)
    return done.stdout


def linked(target: str) -> Json:
    """The packages whose code is in the program, by id."""
    metadata = json.loads(cargo("metadata", "--locked", "--format-version", "1", "--filter-platform", target))
    packages = {package["id"]: package for package in metadata["packages"]}
    needs = {node["id"]: [dep["pkg"] for dep in node["deps"] if is_linked(dep, packages[dep["pkg"]])]
             for node in metadata["resolve"]["nodes"]}
    open_ids = [id for id, package in packages.items() if package["name"] == PROGRAM]
    found = {}
    while open_ids:
        id = open_ids.pop()
        if id in found:
            continue
        found[id] = {"package": packages[id], "needs": needs[id]}
        # Macros run in the compiler, and so does what they are made of.
        open_ids += [need for need in needs[id] if not is_macro(packages[need])]
    for entry in found.values():
        entry["needs"] = [need for need in entry["needs"] if need in found]
    return found


def is_linked(dependency: Json, package: Json) -> bool:
    """Sources in C come as crates that only the build needs; by custom their names end in `-src`. Of mlua's two
    interpreters we choose the other one."""
    is_c = package["name"].endswith("-src") and package["name"] != "luajit-src"
    return is_c or any(kind["kind"] is None for kind in dependency["dep_kinds"])


def is_macro(package: Json) -> bool:
    return any("proc-macro" in target["kind"] for target in package["targets"])


def name_of(package: Json) -> str:
    """A package URL, by which scanners know it."""
    return f"pkg:cargo/{package['name']}@{package['version'].replace('+', '%2B')}"


def page_libraries() -> Iterator[Json]:
    """What the console's page brings along, as npm names it, each with its licence's text."""
    locked = json.loads((PAGE / "package-lock.json").read_text())["packages"]
    for path in sorted((PAGE / "page/vendor").glob("*.LICENSE")):
        entry = locked[f"node_modules/{path.stem}"]
        yield {"name": path.stem, "version": entry["version"], "license": entry["license"], "text": path.read_text()}


def page_component(library: Json) -> Json:
    name = f"pkg:npm/{library['name']}@{library['version']}"
    return {"type": "library", "bom-ref": name, "name": library["name"], "version": library["version"],
            "licenses": [{"expression": library["license"]}], "purl": name}


def component(package: Json, kind: str) -> Json:
    about = {"type": kind, "bom-ref": name_of(package), "name": package["name"], "version": package["version"]}
    if package["license"]:
        # Old manifests separate a choice by a slash.
        about["licenses"] = [{"expression": package["license"].replace("/", " OR ")}]
    if package["source"]:
        about["purl"] = name_of(package)
    return about


def sbom(crates: Json) -> Json:
    program = next(entry["package"] for entry in crates.values() if entry["package"]["name"] == PROGRAM)
    others = sorted((entry["package"] for entry in crates.values() if entry["package"] is not program), key=name_of)
    return {
        "bomFormat": "CycloneDX",
        "specVersion": "1.5",
        "version": 1,
        "metadata": {"component": component(program, "application")},
        "components": [*(component(package, "library") for package in others), *map(page_component, page_libraries())],
        "dependencies": sorted(
            ({"ref": name_of(entry["package"]),
              "dependsOn": sorted({name_of(crates[need]["package"]) for need in entry["needs"]})}
             for entry in crates.values()), key=lambda row: row["ref"]),
    }


def licences(crates: Json) -> str:
    """Each text once, below the names of those that have it."""
    owners: dict[str, set[str]] = {}
    for entry in crates.values():
        package = entry["package"]
        if package["source"] is None:
            continue
        title = f"{package['name']} {package['version']} ({package['license'] or 'see the text'})"
        folder = pathlib.Path(package["manifest_path"]).parent
        texts = [path for path in sorted(folder.rglob("*"))
                 if path.is_file() and path.name.upper().startswith(TEXTS) and path.suffix not in (".rs", ".html")]
        if not texts:
            owners.setdefault("(The crate brings no text along.)", set()).add(title)
        for path in texts:
            owners.setdefault(path.read_text(errors="replace").strip(), set()).add(title)
    for library in page_libraries():
        title = f"{library['name']} {library['version']} ({library['license']})"
        owners.setdefault(library["text"].strip(), set()).add(title)
    parts = ["\n".join(sorted(names)) + f"\n\n{text}\n" for text, names in owners.items()]
    return f"\n{'-' * 100}\n\n".join(sorted(parts))


def main() -> None:
    folder = pathlib.Path(sys.argv[1])
    host = next(line.split()[1] for line in subprocess.run(
        ["rustc", "-vV"], text=True, capture_output=True, check=True).stdout.splitlines() if line.startswith("host:"))
    crates = linked(sys.argv[2] if len(sys.argv) > 2 else host)
    (folder / "sbom.cdx.json").write_text(json.dumps(sbom(crates), indent=1) + "\n")
    (folder / "THIRD-PARTY-LICENSES").write_text(licences(crates))


if __name__ == "__main__":
    main()
