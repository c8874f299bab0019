-- Creates a view for each table. Set the directory of the tables first: SET VARIABLE tables = 'DIR';
-- The views list their files in each query, so they also show what a later export adds.
CREATE OR REPLACE TEMPORARY MACRO quipu_table(name) AS TABLE
    -- DuckDB would read *, ? and [ in the directory's name as a pattern.
    FROM read_parquet(
        regexp_replace(getvariable('tables'), '[*?[]', '[\0]', 'g') || '/' || name || '/*.parquet',
        hive_partitioning = false
    );
CREATE OR REPLACE TEMPORARY VIEW blocks AS FROM quipu_table('blocks');
CREATE OR REPLACE TEMPORARY VIEW transactions AS FROM quipu_table('transactions');
CREATE OR REPLACE TEMPORARY VIEW operations AS FROM quipu_table('operations');
CREATE OR REPLACE TEMPORARY VIEW writes AS FROM quipu_table('writes');
CREATE OR REPLACE TEMPORARY VIEW members AS FROM quipu_table('members');
CREATE OR REPLACE TEMPORARY VIEW assets AS FROM quipu_table('assets');
CREATE OR REPLACE TEMPORARY VIEW accounts AS FROM quipu_table('accounts');
CREATE OR REPLACE TEMPORARY VIEW postings AS FROM quipu_table('postings');
CREATE OR REPLACE TEMPORARY VIEW holds AS FROM quipu_table('holds');
