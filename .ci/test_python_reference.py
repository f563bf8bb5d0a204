"""Tests that docs/python.md names everything public in the Python package. It reads the sources, and does not import them."""

import ast
import re
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
PACKAGE = ROOT / "python/firedrill"


def members(definition):
    """Yields a class's methods, class attributes and attributes of `self`. Yields nothing for a function."""
    for statement in definition.body if isinstance(definition, ast.ClassDef) else ():
        match statement:
            case ast.FunctionDef(name=name) | ast.AsyncFunctionDef(name=name) | ast.AnnAssign(target=ast.Name(id=name)):
                yield name
            case ast.Assign(targets=targets):
                yield from (node.id for target in targets for node in ast.walk(target) if isinstance(node, ast.Name))
        for node in ast.walk(statement):
            match node:
                case ast.Attribute(value=ast.Name(id="self"), attr=name, ctx=ast.Store()):
                    yield name


def public_api():
    """Returns the members of each public class and function, in the pytest plugin and the modules that `__init__.py` imports."""
    init = ast.parse((PACKAGE / "__init__.py").read_text())
    modules = [node.module for node in init.body if isinstance(node, ast.ImportFrom) and node.level]
    api = {}
    for module in [*modules, "pytest_plugin"]:
        source = (PACKAGE / f"{module}.py").read_text()
        for node in ast.parse(source).body:
            if isinstance(node, (ast.ClassDef, ast.FunctionDef, ast.AsyncFunctionDef)) and not node.name.startswith(("_", "pytest_")):
                api[node.name] = {name for name in members(node) if not name.startswith("_")}
        if module == "driver":
            # Only subclasses define the coroutines. The base class calls them, or looks them up by name.
            api["Driver"].update(re.findall(r'(?:await self\.driver\.|self\.(?:has|method)\(")(\w+)', source))
    return api


def test_reference_has_every_public_name():
    reference = (ROOT / "docs/python.md").read_text()
    sections = dict(re.findall(r"^### (\w+)\n(.*?)(?=^#{2,3} |\Z)", reference, re.MULTILINE | re.DOTALL))
    api = public_api()
    assert {"nodes", "put", "run"} <= api["Driver"] and "dir" in api["Cluster"], "the search for public names is broken"
    missing = []
    for owner, names in api.items():
        if owner not in sections and f"| `{owner}` |" not in reference:
            missing.append(owner)
        # A member needs an entry in the first column of a table, in the section of its own class.
        first_column = " ".join(re.findall(r"^\| (.*?) \| ", sections.get(owner, ""), re.MULTILINE))
        missing += [f"{owner}.{name}" for name in sorted(names - set(re.findall(r"`(\w+)", first_column)))]
    assert not missing, f"add to docs/python.md: {', '.join(missing)}"
