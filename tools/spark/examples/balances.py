"""Prints the balance of each account, in the asset's smallest unit: spark-submit balances.py TABLES"""

import sys

from pyspark.sql import SparkSession
from quipu_spark import open_tables

QUERY = """
SELECT namespace, asset, account, count(*) AS postings, sum(amount) AS balance
FROM postings
GROUP BY namespace, asset, account
ORDER BY namespace, asset, account
"""

with SparkSession.builder.appName("quipu balances").getOrCreate() as spark:
    open_tables(spark, sys.argv[1])
    spark.sql(QUERY).show()
