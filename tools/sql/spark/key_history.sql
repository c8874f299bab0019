-- All versions of a key, oldest first, as `quipu history` lists them.
-- Parameters: namespace; key, as bytes or text.
SELECT height, position, time, transaction_id, member, organisation, deleted, value, value_text
FROM writes
WHERE namespace = :namespace AND key = CAST(:key AS BINARY)
ORDER BY height, position
