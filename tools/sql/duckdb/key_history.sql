-- All versions of a key, oldest first, as `quipu history` lists them. Moves between shards are left out.
-- Parameters: namespace; key, as bytes or text.
SELECT height, position, time, transaction_id, member, organisation, deleted, value, value_text, ledger
FROM writes
WHERE namespace = $namespace AND NOT moved
    AND CASE typeof($key) WHEN 'BLOB' THEN TRY_CAST($key AS BLOB) ELSE encode(CAST($key AS TEXT)) END IN (plain_key, key)
ORDER BY time, ledger, height, position
