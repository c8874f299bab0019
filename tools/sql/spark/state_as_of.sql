-- The keys of a namespace with the values that they had at a time. A block with exactly that time is included.
-- Parameters: namespace; time, such as '2026-03-31T23:59:59Z'. A time without an offset is in the session's time zone.
SELECT key, key_text, value, value_text, height, position, time
FROM (
    SELECT *, row_number() OVER (PARTITION BY key ORDER BY height DESC, position DESC) AS age
    FROM writes
    WHERE namespace = :namespace AND time <= CAST(:time AS TIMESTAMP)
) AS versions
WHERE age = 1 AND NOT deleted
ORDER BY key
