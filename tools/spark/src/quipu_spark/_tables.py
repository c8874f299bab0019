"""The tables that `quipu export --format parquet` writes, as DataFrames and views."""

import os

from pyspark.sql import DataFrame, SparkSession

TABLES = ("blocks", "transactions", "operations", "writes", "members", "assets", "accounts", "postings", "holds")


def open_tables(spark: SparkSession, directory: str | os.PathLike[str], *, views: bool = True) -> dict[str, DataFrame]:
    """Returns a DataFrame for each table in `directory`, and with `views` creates a temporary view of the same name.

    `directory` is a local directory that every executor sees at the same path, or a URL that Spark can read, such as
    `s3a://BUCKET/PREFIX`. The files are listed now, so call this again to see what a later export adds.
    """
    place = os.fspath(directory)
    if "://" not in place:
        if missing := [name for name in TABLES if not os.path.isdir(os.path.join(place, name))]:
            raise FileNotFoundError(
                f"{place} has no table {missing[0]}; `quipu export SOURCE --format parquet --out DIR` writes the tables"
            )
        place = f"file://{os.path.realpath(place)}"
    # Without this option, brackets or braces in the directory's name would be read as a pattern.
    reader = spark.read.option("__globPaths__", "false")
    tables = {name: reader.parquet(f"{place.rstrip('/')}/{name}") for name in TABLES}
    if views:
        for name, table in tables.items():
            table.createOrReplaceTempView(name)
    return tables
