-- Creates a view for each table, and the view `state`. Set the directory first: SET VARIABLE tables = 'DIR';
-- It has the tables of one ledger, or a subdirectory with the tables of each shard.
-- The views list their files in each query, so they also show what a later export adds.

-- DuckDB would read *, ? and [ in the directory's name as a pattern.
CREATE OR REPLACE TEMPORARY MACRO quipu_root() AS regexp_replace(getvariable('tables'), '[*?[]', '[\0]', 'g');
SET VARIABLE quipu_ledgers = (SELECT if(count(*) > 0, '/', '/*/') FROM glob(quipu_root() || '/blocks/*.parquet'));
CREATE OR REPLACE TEMPORARY MACRO quipu_files(name) AS TABLE
    FROM read_parquet(quipu_root() || getvariable('quipu_ledgers') || name || '/*.parquet', hive_partitioning = false);

-- Tables of format 1 lack some columns. A union with no rows adds them, and `coalesce` fills them in.
CREATE OR REPLACE TEMPORARY MACRO quipu_table(name) AS TABLE
    SELECT * REPLACE (coalesce(ledger, '') AS ledger)
    FROM (FROM quipu_files(name) UNION ALL BY NAME SELECT '' AS ledger WHERE false);
CREATE OR REPLACE TEMPORARY MACRO quipu_keyed_table(name) AS TABLE
    SELECT * REPLACE (
        coalesce(plain_key, key) AS plain_key,
        if(plain_key IS NULL, key_text, plain_key_text) AS plain_key_text,
        coalesce(moved, false) AS moved
    )
    FROM (
        FROM quipu_table(name)
        UNION ALL BY NAME SELECT ''::BLOB AS plain_key, '' AS plain_key_text, 0::BIGINT AS bucket, false AS moved
        WHERE false
    );
SET VARIABLE quipu_checked = (
    SELECT CASE WHEN count(*) > greatest(1, count(DISTINCT nullif(ledger, ''))) THEN
        error('each subdirectory needs the tables of another ledger, with the column `ledger`; export them again')
    END
    FROM quipu_table('blocks') WHERE height = 0
);

CREATE OR REPLACE TEMPORARY VIEW blocks AS FROM quipu_table('blocks');
CREATE OR REPLACE TEMPORARY VIEW transactions AS
    FROM quipu_table('transactions') UNION ALL BY NAME SELECT '' AS step, '' AS decision WHERE false;
CREATE OR REPLACE TEMPORARY VIEW operations AS FROM quipu_keyed_table('operations');
CREATE OR REPLACE TEMPORARY VIEW writes AS FROM quipu_keyed_table('writes');
CREATE OR REPLACE TEMPORARY VIEW members AS FROM quipu_table('members');
CREATE OR REPLACE TEMPORARY VIEW assets AS FROM quipu_table('assets');
CREATE OR REPLACE TEMPORARY VIEW accounts AS FROM quipu_table('accounts');
CREATE OR REPLACE TEMPORARY VIEW postings AS FROM quipu_table('postings');
CREATE OR REPLACE TEMPORARY VIEW holds AS FROM quipu_table('holds');

-- Formats 1 and 2 lack these tables. A view needs files, so it then reads those of `blocks`, and fails if it is queried.
SET VARIABLE quipu_has_level_4 = (
    SELECT count(*) = (SELECT count(*) FROM blocks WHERE height = 0)
    FROM glob(quipu_root() || getvariable('quipu_ledgers') || 'status_changes/000000000000-*.parquet')
);
CREATE OR REPLACE TEMPORARY MACRO quipu_level_4_table(name) AS TABLE
    FROM quipu_files(if(getvariable('quipu_has_level_4'), name, 'blocks'))
    WHERE if(getvariable('quipu_has_level_4'), true, error(name || ' is missing; export to a new directory'));
CREATE OR REPLACE TEMPORARY VIEW refunded_payments AS FROM quipu_level_4_table('refunded_payments');
CREATE OR REPLACE TEMPORARY VIEW status_changes AS FROM quipu_level_4_table('status_changes');
CREATE OR REPLACE TEMPORARY VIEW issuer_changes AS FROM quipu_level_4_table('issuer_changes');

-- The current value of every key.
CREATE OR REPLACE TEMPORARY VIEW state AS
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
WHERE age = 1;
