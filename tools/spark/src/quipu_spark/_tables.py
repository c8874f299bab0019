"""The tables that `quipu export --format parquet` writes, as DataFrames and views."""

import os
from contextlib import suppress
from pathlib import Path

from pyspark.errors import AnalysisException
from pyspark.sql import DataFrame, SparkSession

TABLES = ("blocks", "transactions", "operations", "writes", "members", "assets", "accounts", "postings", "holds")
_LEVEL_4_TABLES = ("refunded_payments", "status_changes", "issuer_changes")

# What stands in for the columns that the queries use, and that tables of format 1 lack.
_PLAIN_KEY = ("key AS plain_key", "key_text AS plain_key_text", "BIGINT(NULL) AS bucket", "false AS moved")
_FORMAT_1_DEFAULTS = {
    "transactions": ("STRING(NULL) AS step", "STRING(NULL) AS decision"),
    "operations": _PLAIN_KEY,
    "writes": _PLAIN_KEY,
}

_STATE = """
SELECT namespace, plain_key AS key, plain_key_text AS key_text, value, value_text, height, position, time, ledger
FROM (
    -- Two shards have the same key if one was read before a move, and the other after it.
    SELECT *, row_number() OVER (
        PARTITION BY namespace, key, CASE WHEN bucket IS NULL THEN ledger END
        ORDER BY next_is_move NULLS FIRST, time DESC, height DESC
    ) AS age
    FROM (
        SELECT *,
            lead(moved AND step IS NULL)
                OVER (PARTITION BY namespace, key, ledger ORDER BY height, position) AS next_is_move,
            sum(CASE WHEN NOT moved OR step IS NOT NULL THEN 0 WHEN deleted THEN 1 ELSE -1 END)
                OVER (PARTITION BY namespace, key) AS in_transit
        FROM writes
        -- No shard receives the stale keys that a restored one discards.
        LEFT JOIN (SELECT ledger, height, position, step FROM transactions WHERE step = 'discard') AS discards
            USING (ledger, height, position)
    ) AS versions
    -- Each ledger's last version, or the last before a move that no shard has received yet.
    WHERE NOT deleted AND (
        next_is_move IS NULL OR next_is_move AND in_transit > 0 AND (SELECT count(*) FROM blocks WHERE height = 0) > 1
    )
) AS candidates
WHERE age = 1
"""


def open_tables(spark: SparkSession, directory: str | os.PathLike[str], *, views: bool = True) -> dict[str, DataFrame]:
    """Returns a DataFrame for each table in `directory`, and with `views` creates a temporary view of the same name.

    `directory` is a local directory that every executor sees at the same path, or a URL that Spark can read, such as
    `s3a://BUCKET/PREFIX`. The files are listed now, so call this again to see what a later export adds.

    It has the tables of one ledger, or a subdirectory with the tables of each shard. The further view `state` has the
    current value of every key.
    """
    tables = _read(spark, os.fspath(directory), TABLES)
    if "ledger" not in tables["blocks"].columns:
        for name, table in tables.items():
            tables[name] = table.selectExpr("*", *_FORMAT_1_DEFAULTS.get(name, ()), "'' AS ledger")
    ledgers = [row.ledger for row in tables["blocks"].where("height = 0").select("ledger").collect()]
    if len(ledgers) > max(1, len(set(filter(None, ledgers)))):
        raise ValueError(
            f"each subdirectory of {directory} needs the tables of another ledger, with the column `ledger`; "
            "export them again"
        )
    # Formats 1 and 2 lack these tables. The rows of only some shards would mislead.
    with suppress(FileNotFoundError, AnalysisException):
        added = _read(spark, os.fspath(directory), _LEVEL_4_TABLES)
        if len({file.rpartition("/")[0] for file in added["status_changes"].inputFiles()}) == len(ledgers):
            tables.update(added)
    if views:
        for name, table in tables.items():
            table.createOrReplaceTempView(name)
        spark.sql(_STATE).createOrReplaceTempView("state")
    return tables


def _read(spark: SparkSession, place: str, names: tuple[str, ...]) -> dict[str, DataFrame]:
    # Without this option, brackets or braces in the directory's name would be read as a pattern.
    reader = spark.read.option("__globPaths__", "false")
    if "://" in place:
        try:
            return {name: reader.parquet(f"{place.rstrip('/')}/{name}") for name in names}
        except AnalysisException as error:
            if "PATH_NOT_FOUND" not in str(error):
                raise
            return {name: spark.read.parquet(f"{place.rstrip('/')}/*/{name}") for name in names}
    root = Path(place)
    shards = [] if (root / "blocks").is_dir() else sorted(blocks.parent for blocks in root.glob("*/blocks"))
    ledgers = shards or [root]
    for ledger in ledgers:
        if missing := [name for name in names if not (ledger / name).is_dir()]:
            raise FileNotFoundError(
                f"{ledger} has no table {missing[0]}; "
                "`quipu export SOURCE --format parquet --out DIR` writes the tables"
            )
    return {name: reader.parquet(*(f"file://{ledger.resolve()}/{name}" for ledger in ledgers)) for name in names}
