"""Runs SQL on exported tables with DuckDB: run_queries.py TABLES, with one request on each line of standard input.

A request is [SQL, PARAMETERS], and its answer is one line with the rows. Both are JSON in the conventions of the command
line: numbers and times (in milliseconds) are strings, and bytes are a string if they are UTF-8, or else {"hex": ...}.
"""

import json
import sys
from datetime import UTC, datetime, timedelta
from pathlib import Path

import duckdb

VIEWS = Path(__file__).resolve().parents[3] / "sql/duckdb/views.sql"


def to_json(value: object) -> object:
    if value is None or isinstance(value, bool | list):
        return value
    if isinstance(value, datetime):
        return str((value - datetime(1970, 1, 1, tzinfo=UTC)) // timedelta(milliseconds=1))
    if isinstance(value, bytes):
        try:
            return value.decode()
        except UnicodeDecodeError:
            return {"hex": value.hex()}
    return str(value)


def main() -> None:
    database = duckdb.connect(config={"autoinstall_known_extensions": False})
    # No answer may depend on the time zone being UTC.
    database.execute("SET TimeZone = 'Asia/Tokyo'")
    database.execute("SET VARIABLE tables = ?", [sys.argv[1]])
    database.execute(VIEWS.read_text())
    for line in sys.stdin:
        sql, given = json.loads(line)
        bound = {name: value if isinstance(value, str) else bytes.fromhex(value["hex"]) for name, value in given.items()}
        result = database.execute(sql, bound)
        names = [column[0] for column in result.description]
        rows = [dict(zip(names, map(to_json, row), strict=True)) for row in result.fetchall()]
        print(json.dumps(rows), flush=True)


if __name__ == "__main__":
    main()
