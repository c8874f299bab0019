"""Prints the balance of each account, in the asset's smallest unit: spark-submit balances.py TABLES"""

import sys

from pyspark.sql import SparkSession
from quipu_spark import open_tables

# The short name of an account can change with the membership, so the rows are grouped by its id.
QUERY = """
SELECT namespace, asset, max_by(account, height) AS account, count(*) AS postings, sum(amount) AS balance
FROM postings
GROUP BY ledger, namespace, asset, account_id
ORDER BY ledger, namespace, asset, account
"""

with SparkSession.builder.appName("quipu balances").getOrCreate() as spark:
    open_tables(spark, sys.argv[1])
    spark.sql(QUERY).show()
