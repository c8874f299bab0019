-- All versions of a key, oldest first, as `quipu history` lists them.
-- Parameters: namespace; key, as bytes or text.
SELECT height, position, time, transaction_id, member, organisation, deleted, value, value_text
FROM writes
WHERE namespace = $namespace
    AND key = CASE typeof($key) WHEN 'BLOB' THEN TRY_CAST($key AS BLOB) ELSE encode(CAST($key AS TEXT)) END
ORDER BY height, position
