"""Each engine writes files with its default settings. After an import, the cluster must have exactly their values."""

import json
import random
from collections.abc import Callable
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from pathlib import Path
from typing import Any

import duckdb
import pandas as pd
import polars as pl
import pyarrow as pa
import pyarrow.csv
import pyarrow.parquet as pq
import pytest

from chorale import Delivery, after_seq
from chorale.testing import Cluster

Row = dict[str, Any]
Import = Callable[..., list[Delivery]]

ENGINES = ["pandas", "polars", "pyarrow", "duckdb"]
TEXTS = ["paid", "007", "1,50", "null", " a; b ", 'Zoë "Lee" 😀', "two\nlines", "two\r\nlines", "a\tb\\", '{"n": 1}']
START = datetime(2024, 2, 29, 23, 59, 59, 123456, UTC)


def write(engine: str, table: pa.Table, path: Path) -> None:
    """Write a table in the format that the file's suffix names."""
    name, separator = str(path), "\t" if path.suffix == ".tsv" else ","
    writers: dict[str, Callable[[], object]]
    if engine == "pandas":
        frame = table.to_pandas(types_mapper=lambda t: pd.ArrowDtype(t) if "int" in str(t) else None)  # keeps integers
        writers = {
            ".parquet": lambda: frame.to_parquet(name),
            ".csv": lambda: frame.to_csv(name, sep=separator, index=False),
            ".jsonl": lambda: frame.to_json(name, orient="records", lines=True),
            ".json": lambda: frame.to_json(name, orient="records"),
        }
    elif engine == "polars":
        writers = {
            ".parquet": lambda: pl.DataFrame(table).write_parquet(name),
            ".csv": lambda: pl.DataFrame(table).write_csv(name, separator=separator),
            ".jsonl": lambda: pl.DataFrame(table).write_ndjson(name),
            ".json": lambda: pl.DataFrame(table).write_json(name),
        }
    elif engine == "pyarrow":
        writers = {
            ".parquet": lambda: pq.write_table(table, name),
            ".csv": lambda: pyarrow.csv.write_csv(table, name, pyarrow.csv.WriteOptions(delimiter=separator)),
        }
    else:
        rows = duckdb.from_arrow(table)
        writers = {
            ".parquet": lambda: rows.write_parquet(name),
            ".csv": lambda: rows.write_csv(name, sep=separator),
            ".jsonl": lambda: rows.query("t", f"COPY t TO '{name}'"),
            ".json": lambda: rows.query("t", f"COPY t TO '{name}' (ARRAY)"),
        }
    writers[path.suffix.replace("tsv", "csv")]()


@pytest.fixture
def imported(engine: str, cluster: Cluster, command: Callable[..., str], tmp_path: Path) -> Import:
    """Return a function that lets the engine write a table, imports the file, and returns the new messages."""

    def run(table: pa.Table, suffix: str, *flags: str) -> list[Delivery]:
        path = tmp_path / f"table{suffix}"
        write(engine, table, path)
        with cluster.client() as client:
            before = client.publish("mark", "").seq
            command("import", path, "--name", str(before), *flags)  # two engines can write the same bytes
            return list(client.subscribe("bank/**", start=after_seq(before), until_tip=True))

    return run


def assert_same(got: list[Any], want: list[Any]) -> None:
    assert len(got) == len(want)
    for found, expected in zip(got, want, strict=True):
        assert found == expected


@pytest.mark.parametrize("engine", ENGINES)
def test_topics_and_payloads(imported: Import) -> None:
    """The payloads overflow the dictionary, and fill several pages."""
    pick = random.Random(1).choice
    rows = [{"topic": f"bank/{i % 7}", "payload": pick(["", f"{i:01000}", pick(TEXTS)])} for i in range(6000)]
    got = imported(pa.Table.from_pylist(rows), ".parquet")
    assert_same([(m.topic, m.payload) for m in got], [(row["topic"], row["payload"].encode()) for row in rows])


@pytest.mark.parametrize("engine", ENGINES)
def test_headers_times_and_binary_payloads(imported: Import) -> None:
    pick = random.Random(2).choice
    rows: list[Row] = [
        {
            "topic": f"bank/{i % 7}",
            "payload": pick([b"", b"\xff\x00", b"text"]),
            "headers": pick([None, [], [{"key": pick("ab"), "value": pick(["", *TEXTS])} for _ in range(i % 4)]]),
            "time": pick([None, START + timedelta(days=i)]),
        }
        for i in range(300)
    ]

    want = []
    for row in rows:
        headers = [(h["key"], h["value"].encode()) for h in row["headers"] or []]
        if row["time"]:
            headers.append(("chorale-original-time", row["time"].isoformat().replace("+00:00", "Z").encode()))
        want.append((row["topic"], row["payload"], headers))
    got = imported(pa.Table.from_pylist(rows), ".parquet")
    assert_same([(m.topic, m.payload, list(m.headers.items())) for m in got], want)


# For each column: its type, and pairs of a value and what a payload must have for it.
COLUMNS: dict[str, tuple[pa.DataType, list[tuple[Any, Any]]]] = {
    "text": (pa.string(), [(text, text) for text in ["", *TEXTS]]),
    "category": (pa.dictionary(pa.int32(), pa.string()), [("a", "a"), ("b", "b")]),
    "flag": (pa.bool_(), [(True, True), (False, False)]),
    "small": (pa.int8(), [(-128, -128), (0, 0)]),
    "large": (pa.int64(), [(-(2**63), -(2**63)), (2**53 + 1, 2**53 + 1)]),
    "unsigned": (pa.uint64(), [(2**64 - 1, 2**64 - 1)]),
    "single": (pa.float32(), [(0.1, Decimal("0.1"))]),
    "double": (
        pa.float64(),
        [(2.0, Decimal("2.0")), (1 / 3, Decimal("0.3333333333333333")), (1e300, Decimal("1e300"))],
    ),
    "price": (pa.decimal128(9, 2), [(Decimal("-0.05"), Decimal("-0.05"))]),
    "wealth": (pa.decimal128(38, 2), [(Decimal(f"-{'9' * 36}.10"), Decimal(f"-{'9' * 36}.10"))]),
    "day": (pa.date32(), [(date(1969, 12, 31), "1969-12-31")]),
    "clock": (pa.time64("us"), [(START.time(), "23:59:59.123456")]),
    "instant": (pa.timestamp("us", "Europe/Berlin"), [(START, "2024-02-29T23:59:59.123456Z")]),
    "local": (pa.timestamp("ns"), [(1, "1970-01-01T00:00:00.000000001")]),
    "tags": (pa.list_(pa.string()), [(tags, tags) for tags in [[], ["a", None, ""]]]),
    "grid": (pa.list_(pa.list_(pa.int32())), [(grid, grid) for grid in [[[]], [[1, 2], None, [3]]]]),
    "owner": (
        pa.struct({"name": pa.string(), "ids": pa.list_(pa.int64())}),
        [(owner, owner) for owner in [{"name": None, "ids": None}, {"name": "Zoë", "ids": [1, 2]}]],
    ),
    "nothing": (pa.null(), []),
}


@pytest.mark.parametrize("engine", ENGINES)
def test_records_with_all_types(imported: Import) -> None:
    pick = random.Random(3).choice
    columns = {"account": pa.array(range(300))}
    want: list[Row] = [{"account": i} for i in range(300)]
    for name, (kind, pairs) in COLUMNS.items():
        chosen = [pick([*pairs, (None, None)]) for _ in want]
        columns[name] = pa.array([value for value, _ in chosen], kind)
        for row, (_, expected) in zip(want, chosen, strict=True):
            row[name] = expected

    got = imported(pa.table(columns), ".parquet", "--topic", "bank/{account}")
    assert_same(
        [(m.topic, json.loads(m.payload, parse_float=Decimal)) for m in got],
        [(f"bank/{row['account']}", row) for row in want],
    )


def test_advice_for_a_folder(cluster: Cluster, command: Callable[..., str], tmp_path: Path) -> None:
    """The statement in the refusal makes a file with the values that are only in the paths."""
    rows = [{"id": i, "shop": shop} for i, shop in enumerate(["007", None, "a/b c"])]
    folder = tmp_path / "Zoë's [sales].parquet"
    pq.write_to_dataset(pa.Table.from_pylist(rows), folder, partition_cols=["shop"])

    refusals = [command("import", path, "--topic", "sales", fails=True) for path in [folder, *folder.glob("*/*")]]
    (statement,) = {refusal.splitlines()[1] for refusal in refusals}
    duckdb.execute(statement)
    command("import", tmp_path / "Zoë's [sales]-merged.parquet", "--topic", "sales")
    with cluster.client() as client:
        got = [json.loads(m.payload) for m in client.subscribe("sales", start=after_seq(0), until_tip=True)]
    assert sorted(got, key=lambda row: row["id"]) == rows


TEXT_FORMATS = [(engine, suffix) for engine in ENGINES for suffix in [".csv", ".tsv", ".jsonl", ".json"]]


@pytest.mark.parametrize(("engine", "suffix"), [(e, s) for e, s in TEXT_FORMATS if e != "pyarrow" or "json" not in s])
def test_records_as_text(imported: Import, suffix: str) -> None:
    rows = [{"account": f"eu/{i:03}", "note": text, "n": 2**53 + i} for i, text in enumerate(["", *TEXTS])]
    got = imported(pa.Table.from_pylist(rows), suffix, "--topic", "bank/{account}")

    want = rows if "json" in suffix else [{name: str(value) for name, value in row.items()} for row in rows]
    assert_same(
        [(m.topic, json.loads(m.payload)) for m in got], [(f"bank/eu%2F{i:03}", row) for i, row in enumerate(want)]
    )
