-- The keys of a namespace with their current values, as `quipu scan` lists them.
-- Parameter: namespace.
SELECT key, key_text, value, value_text, height, position, time, ledger
FROM state
WHERE namespace = $namespace
ORDER BY key, ledger
