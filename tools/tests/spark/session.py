"""One SparkSession for the many cases of `tools/tests/it/spark.rs`. Each line of input is a request in JSON, and gets
one line of output. The argument is the master's URL."""

import json
import sys

from pyspark.sql import SparkSession
from quipu_spark import AuditError, audit, open_tables


def answer(spark, request):
    if "audit" in request:
        try:
            report = audit(spark, **request["audit"])
        except AuditError as error:
            return {"error": {"code": error.code, "exit_code": error.exit_code, "text": str(error)}}
        assert (report.ok, report.findings) == (report.json["ok"], report.json["findings"])
        return report.json
    if "tables" in request:
        return {name: table.count() for name, table in open_tables(spark, request["tables"]).items()}
    return [row.asDict() for row in spark.sql(request["sql"], args=request["args"]).collect()]


def as_text(value):
    return value.hex() if isinstance(value, bytes | bytearray) else str(value)


with SparkSession.builder.master(sys.argv[1]).getOrCreate() as session:
    for line in sys.stdin:
        print(json.dumps(answer(session, json.loads(line)), default=as_text), flush=True)
