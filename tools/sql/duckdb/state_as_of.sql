-- The keys of a namespace with the values that they had at a time. A block with exactly that time is included.
-- Parameters: namespace; time, such as '2026-03-31T23:59:59Z'. A time without an offset is in the session's time zone.
SELECT plain_key AS key, plain_key_text AS key_text, value, value_text, height, position, time, ledger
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
        WHERE namespace = $namespace AND time <= CAST($time AS TIMESTAMPTZ)
    ) AS versions
    -- Each ledger's last version, or the last before a move that no shard has received yet.
    WHERE NOT deleted AND (
        next_is_move IS NULL OR next_is_move AND in_transit > 0 AND (SELECT count(*) FROM blocks WHERE height = 0) > 1
    )
) AS candidates
WHERE age = 1
ORDER BY key, ledger
