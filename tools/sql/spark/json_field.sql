-- The keys of a namespace whose current value is JSON with a given field. Values that are not JSON do not match.
-- Parameters: namespace; path, such as '$.section'; value, as text.
SELECT key, key_text, value, value_text, height, position, time, ledger
FROM state
WHERE namespace = :namespace
    AND get_json_object(value_text, :path) = :value
    -- That function also accepts single quotes, raw control characters, and text after the JSON.
    AND size(from_json('[' || value_text || ']', 'ARRAY<STRING>', map('allowSingleQuotes', 'false'))) = 1
ORDER BY key, ledger
