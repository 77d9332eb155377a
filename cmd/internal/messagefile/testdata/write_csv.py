"""Read a JSON list of tables, and print for each one a list of its texts in the usual dialects of CSV."""

import csv
import io
import json
import sys
from typing import Any

DIALECTS: list[dict[str, Any]] = [
    {"dialect": "excel"},
    {"dialect": "excel-tab"},
    {"dialect": "unix"},
    {"delimiter": ";", "lineterminator": "\n"},
    {"delimiter": "\t", "quoting": csv.QUOTE_NONNUMERIC},
]


def write(table: list[list[str]], dialect: dict[str, Any]) -> str:
    """Return the table as text."""
    text = io.StringIO(newline="")
    csv.writer(text, **dialect).writerows(table)
    return text.getvalue()


json.dump([[write(table, dialect) for dialect in DIALECTS] for table in json.load(sys.stdin.buffer)], sys.stdout)
