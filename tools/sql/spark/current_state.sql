-- The keys of a namespace with their current values, as `quipu scan` lists them.
-- Parameter: namespace.
SELECT key, key_text, value, value_text, height, position, time
FROM (
    SELECT *, row_number() OVER (PARTITION BY key ORDER BY height DESC, position DESC) AS age
    FROM writes
    WHERE namespace = :namespace
) AS versions
WHERE age = 1 AND NOT deleted
ORDER BY key
