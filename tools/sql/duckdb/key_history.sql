-- All versions of a key, oldest first, as `quipu history` lists them.
-- Parameters: namespace; key, as bytes.
SELECT height, position, time, transaction_id, member, organisation, deleted, value, value_text
FROM writes
WHERE namespace = $namespace AND key = CAST($key AS BLOB)
ORDER BY height, position
