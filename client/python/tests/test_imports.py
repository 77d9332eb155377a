"""Checks that the modules of the package can be read in one order."""

import ast
import graphlib
import pathlib
import unittest

import chorale


def imports_of(module: pathlib.Path) -> set[str]:
    """Return the package's modules that a module imports, also lazily, in a function or only for types."""
    found: set[str] = set()
    for node in ast.walk(ast.parse(module.read_text(encoding="utf-8"))):
        if isinstance(node, ast.ImportFrom) and node.level > 0:
            found |= {node.module} if node.module else {alias.name for alias in node.names}
    return found


class ImportsTest(unittest.TestCase):
    def test_no_circle(self) -> None:
        graph = {module.stem: imports_of(module) for module in pathlib.Path(chorale.__file__).parent.glob("*.py")}
        self.assertIn("_errors", graph["_cluster"])
        graphlib.TopologicalSorter(graph).prepare()  # raises CycleError, which names the modules
