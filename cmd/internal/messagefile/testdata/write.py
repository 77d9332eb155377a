"""Writes the Parquet files of this directory."""

import duckdb
import pandas as pd
import pyarrow as pa
import pyarrow.parquet as pq

for name, value in {"far-apart": "i % 2 * 4000000000 - 2000000000 + i", "close": "i"}.items():
    duckdb.sql(f"COPY (SELECT ({value})::INT v FROM range(2000) t(i)) TO '{name}.parquet' (PARQUET_VERSION v2)")

pd.DataFrame({"v": [1, 2]}, index=pd.RangeIndex(2, name="id")).to_parquet("index.parquet")
pd.DataFrame({"v": [1, 2, 3]}).iloc[[2, 0, 1]].to_parquet("filtered.parquet")
pd.DataFrame({"wait": [pd.Timedelta("1h").as_unit("us")], "month": [pd.Period("2026-01")]}).to_parquet("frame.parquet")
pq.write_table(pa.table([[1], [2]], names=["a", "a"]), "twice.parquet")
