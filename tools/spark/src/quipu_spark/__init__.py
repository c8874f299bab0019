"""Quipu on Apache Spark: `audit` checks an archive on a cluster, and `open_tables` reads a Parquet export."""

from ._audit import Report, audit
from ._stage import AuditError
from ._tables import TABLES, open_tables

__all__ = ["TABLES", "AuditError", "Report", "audit", "open_tables"]
