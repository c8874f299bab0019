-- Creates a view for each table. Set the directory of the tables first: SET VARIABLE tables = 'DIR';
-- The views list their files in each query, so they also show what a later export adds.
CREATE OR REPLACE TEMPORARY VIEW blocks AS
    FROM read_parquet(getvariable('tables') || '/blocks/*.parquet', hive_partitioning = false);
CREATE OR REPLACE TEMPORARY VIEW transactions AS
    FROM read_parquet(getvariable('tables') || '/transactions/*.parquet', hive_partitioning = false);
CREATE OR REPLACE TEMPORARY VIEW operations AS
    FROM read_parquet(getvariable('tables') || '/operations/*.parquet', hive_partitioning = false);
CREATE OR REPLACE TEMPORARY VIEW writes AS
    FROM read_parquet(getvariable('tables') || '/writes/*.parquet', hive_partitioning = false);
CREATE OR REPLACE TEMPORARY VIEW members AS
    FROM read_parquet(getvariable('tables') || '/members/*.parquet', hive_partitioning = false);
CREATE OR REPLACE TEMPORARY VIEW assets AS
    FROM read_parquet(getvariable('tables') || '/assets/*.parquet', hive_partitioning = false);
CREATE OR REPLACE TEMPORARY VIEW accounts AS
    FROM read_parquet(getvariable('tables') || '/accounts/*.parquet', hive_partitioning = false);
CREATE OR REPLACE TEMPORARY VIEW postings AS
    FROM read_parquet(getvariable('tables') || '/postings/*.parquet', hive_partitioning = false);
CREATE OR REPLACE TEMPORARY VIEW holds AS
    FROM read_parquet(getvariable('tables') || '/holds/*.parquet', hive_partitioning = false);
