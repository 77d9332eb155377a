"""Each engine reads exports, and must find exactly the messages that the Python client reads from the cluster."""

import base64
import operator
import random
from collections.abc import Callable
from datetime import datetime
from pathlib import Path
from typing import Any

import datafusion
import duckdb
import pandas as pd
import polars as pl
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.json
import pyarrow.parquet as pq
import pytest

from chorale import Delivery, Message
from chorale.testing import Cluster

Row = dict[str, Any]

ENGINES = ["pandas", "polars", "pyarrow", "duckdb", "datafusion"]
PLAIN_MESSAGES = 21_000  # more than any engine samples to guess the types of JSON lines
VALUES = [b"paid", b"", b"null", b"007", 'Zoë "Lee"\n\0\u2028😀'.encode(), "ü".encode() * 40, b"\xff\xfe", b"\xff" * 40]

# A condition has a column, a comparison and a value. With None, "=" and "!=" mean IS NULL and IS NOT NULL.
Condition = tuple[str, str, Any]
COMPARISONS = {"=": operator.eq, "!=": operator.ne, ">=": operator.ge, "<": operator.lt}
# These run on the large file, whose row groups an engine can skip.
CONDITIONS_FOR_ROW_GROUPS: list[Condition] = [
    ("payload", "=", "paid"),
    ("publisher", "=", None),
    ("topic", ">=", "files/9"),
    ("seq", ">=", PLAIN_MESSAGES + 569),
]
CONDITIONS: list[Condition] = [
    *CONDITIONS_FOR_ROW_GROUPS,
    ("payload", "=", ""),
    ("payload", "!=", ""),
    ("payload", ">=", "p"),
    ("payload", "=", None),
    ("payload_binary", "=", b"\xff\xfe"),
    ("payload_binary", "=", None),
    ("payload_binary", "!=", None),
    ("publisher", "!=", None),
    ("topic", "=", "bank/späte-üüüüüüüüü/3"),
    ("topic", "<", "bank/account-00100"),
    ("prev", "!=", 0),
]


def mixed_messages(count: int) -> list[Message]:
    pick = random.Random(count).choice
    keys = ["type", "größe", "\udcfe"]  # the last one stands for a byte that isn't UTF-8
    return [
        Message(
            f"bank/späte-üüüüüüüüü/{i % 7}",
            pick(VALUES),
            headers=[(pick(keys), pick(VALUES)) for _ in range(pick([0, 0, 1, 3]))],
        )
        for i in range(count)
    ]


@pytest.fixture(scope="module")
def stored(cluster: Cluster, command: Callable[..., str]) -> list[Row]:
    """Fill the cluster. Headers, binary values and publishers come late, and also in a second row group."""
    client = cluster.client()
    # These names overflow the dictionary of the column topic.
    client.publish_many(
        Message(f"bank/account-{i:05}-{'x' * 50}", ["paid", "open"][i % 2]) for i in range(PLAIN_MESSAGES)
    )
    client.publish_many(mixed_messages(500))
    command("settings", "set", "record-publisher", "on")
    for i in range(70):
        client.publish(f"files/{i}", [b"a", b"\xff"][i % 2] * 1_000_000)
    client.publish_many(mixed_messages(200))
    command("settings", "set", "record-publisher", "off")
    client.publish_many(mixed_messages(100))
    return [row_of(message) for message in client.subscribe("bank/**", "files/**", until_tip=True)]


def row_of(message: Delivery) -> Row:
    return {
        "seq": message.seq,
        "prev": message.prev,
        "time": message.time,
        "topic": message.topic,
        "publisher": message.publisher,
        "headers": [text_or_binary("key", k) | text_or_binary("value", v) for k, v in message.headers.items()],
    } | text_or_binary("payload", message.payload)


def text_or_binary(name: str, value: str | bytes) -> Row:
    data = value.encode(errors="surrogateescape") if isinstance(value, str) else value
    try:
        return {name: data.decode(), f"{name}_binary": None}
    except UnicodeDecodeError:
        return {name: None, f"{name}_binary": data}


@pytest.fixture(scope="module")
def exports(stored: list[Row], command: Callable[..., str], tmp_path_factory: pytest.TempPathFactory) -> Path:
    directory = tmp_path_factory.mktemp("exports")
    command("export", "bank/**", "files/**", "--file", directory / "all.parquet")
    assert pq.read_metadata(directory / "all.parquet").num_row_groups > 1
    command("export", "bank/**", "--file", directory / "bank.parquet")
    command("export", "nothing/**", "--file", directory / "empty.parquet")
    assert "WARNING" in command("export", "bank/**", "--file", directory / "late.jsonl")
    assert "WARNING" not in command("export", "bank/**", "--until", "50", "--file", directory / "plain.jsonl")
    return directory


@pytest.fixture(scope="module")
def table(stored: list[Row]) -> Any:
    return pa.Table.from_pylist(stored)


def read_parquet(engine: str, path: Path, condition: Condition | None = None) -> Any:
    """Read with default settings. The engine gets the condition before it reads, so it can skip parts of the file."""
    if engine == "polars":
        return pl.scan_parquet(path).filter(expression(pl.col, condition) if condition else True).collect().to_arrow()
    if engine in ("pandas", "pyarrow"):
        filters = expression(pc.field, condition) if condition else None
        if engine == "pandas":
            return pa.Table.from_pandas(pd.read_parquet(path, filters=filters))
        return pq.read_table(path, filters=filters)

    query = f"SELECT * FROM '{path}' WHERE {sql(engine, condition) if condition else 'true'} ORDER BY seq"
    if engine == "duckdb":
        return duckdb.sql(query).to_arrow_table()
    return pa.table(datafusion.SessionContext().enable_url_table().sql(query))


def expression(column: Callable[[str], Any], condition: Condition) -> Any:
    name, comparison, value = condition
    if value is None:
        return column(name).is_null() if comparison == "=" else ~column(name).is_null()
    return COMPARISONS[comparison](column(name), value)


def sql(engine: str, condition: Condition) -> str:
    name, comparison, value = condition
    if value is None:
        return f"{name} IS NULL" if comparison == "=" else f"{name} IS NOT NULL"
    if isinstance(value, bytes):
        return f"{name} {comparison} " + (f"unhex('{value.hex()}')" if engine == "duckdb" else f"X'{value.hex()}'")
    return f"{name} {comparison} {value!r}"


def matches(row: Row, condition: Condition) -> bool:
    name, comparison, value = condition
    return (value is None or row[name] is not None) and bool(COMPARISONS[comparison](row[name], value))


def in_bank(row: Row) -> bool:
    return bool(row["topic"].startswith("bank/"))


def read_json(engine: str, path: Path, whole: bool) -> list[Row]:
    """With `whole`, use the options of docs/how-to/export.md, so that the engine samples the whole file."""
    size = path.stat().st_size
    options: dict[str, dict[str, Any]] = {
        "polars": {"infer_schema_length": None},
        "pyarrow": {"read_options": pyarrow.json.ReadOptions(block_size=size)},
        "duckdb": {"sample_size": -1},
        "datafusion": {"schema_infer_max_records": size},
    }
    chosen = options.get(engine, {}) if whole else {}
    if engine == "pandas":
        table = pa.Table.from_pandas(pd.read_json(path, lines=True, dtype=False))
    elif engine == "polars":
        table = pl.read_ndjson(path, **chosen).to_arrow()
    elif engine == "pyarrow":
        table = pyarrow.json.read_json(path, **chosen)
    elif engine == "duckdb":
        table = duckdb.read_json(str(path), **chosen).to_arrow_table()
    else:
        table = pa.table(datafusion.SessionContext().read_json(path, file_extension=".jsonl", **chosen))
    return sorted((decoded(row) for row in table.to_pylist()), key=lambda row: row["seq"])


def decoded(line: Row) -> Row:
    """Give a line, or one of its headers, the names and types that Parquet has."""
    row: Row = {}
    for name, value in line.items():
        if name.endswith("_base64"):
            data, text = base64.b64decode(value), line[name.removesuffix("_base64")]
            assert text is None or data in (b"", text.encode())  # late text can be repeated
            row[name.replace("_base64", "_binary")] = data if text is None else None
        elif name == "publisher":
            row[name] = value or None
        elif name == "headers":
            row[name] = [decoded(header) for header in value]
        else:
            row[name] = datetime.fromisoformat(value) if name == "time" and isinstance(value, str) else value
    return row


def assert_same(got: list[Row], want: list[Row]) -> None:
    """Fail at the first difference, because pytest would take minutes to describe all."""
    assert len(got) == len(want)
    for found, expected in zip(got, want, strict=True):
        if found != expected:
            pytest.fail(f"got {found!r:.1000}\nwant {expected!r:.1000}")


@pytest.mark.parametrize("engine", ENGINES)
def test_parquet(engine: str, exports: Path, stored: list[Row]) -> None:
    assert_same(read_parquet(engine, exports / "all.parquet").to_pylist(), stored)


@pytest.mark.parametrize("engine", ENGINES)
def test_empty_parquet(engine: str, exports: Path, stored: list[Row]) -> None:
    table = read_parquet(engine, exports / "empty.parquet")
    assert (table.num_rows, table.column_names) == (0, list(stored[0]))


@pytest.mark.parametrize("condition", CONDITIONS, ids=ascii)
@pytest.mark.parametrize("engine", ENGINES)
def test_parquet_with_filter(engine: str, condition: Condition, exports: Path, stored: list[Row], table: Any) -> None:
    name = "all.parquet" if condition in CONDITIONS_FOR_ROW_GROUPS else "bank.parquet"
    chosen = [matches(row, condition) and (name == "all.parquet" or in_bank(row)) for row in stored]
    assert 0 < sum(chosen) < len(stored)

    got, want = read_parquet(engine, exports / name, condition), table.filter(chosen)
    if not got.cast(want.schema).equals(want):  # that is much faster than comparing rows
        assert_same(got.to_pylist(), want.to_pylist())


@pytest.mark.parametrize("engine", ENGINES)
def test_json_with_defaults(engine: str, exports: Path, stored: list[Row]) -> None:
    assert_same(read_json(engine, exports / "plain.jsonl", whole=False), [row for row in stored if row["seq"] <= 50])


@pytest.mark.parametrize("engine", ENGINES)
def test_json_with_late_fields(engine: str, exports: Path, stored: list[Row]) -> None:
    want = [row for row in stored if in_bank(row)]
    assert_same(read_json(engine, exports / "late.jsonl", whole=True), want)


@pytest.mark.parametrize("early, late", [(b"paid", b"\xff"), (b"\xff", b"paid")], ids=["binary", "text"])
def test_json_loses_no_late_value(
    early: bytes, late: bytes, stored: list[Row], cluster: Cluster, command: Callable[..., str], tmp_path: Path
) -> None:
    """These two engines silently read a field as null if it is null in all the lines that they sample."""
    topic, path, client = f"late/{late.hex()}", tmp_path / "late.jsonl", cluster.client()
    client.publish_many(Message(topic, early, headers=[("k", early)]) for _ in range(PLAIN_MESSAGES))
    client.publish_many([Message(topic, early, headers=[("k", late)])])
    command("export", topic, "--file", path)
    assert bytes_of(pl.read_ndjson(path).row(-1, named=True)["headers"][0], "value") == late

    client.publish(topic, late)
    command("export", topic, "--file", path)
    with_header, with_payload = duckdb.read_json(str(path)).to_arrow_table()[-2:].to_pylist()
    assert (bytes_of(with_header["headers"][0], "value"), bytes_of(with_payload, "payload")) == (late, late)

    command("import", path)
    copy = client.get(topic)
    assert copy and copy.payload == late and "chorale-original-time" in copy.headers


def bytes_of(line: Row, name: str) -> bytes:
    return base64.b64decode(line[f"{name}_base64"]) if line[name] is None else str(line[name]).encode()
