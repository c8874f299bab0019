-- The keys of a namespace whose current value is JSON with a given field. Values that are not JSON do not match.
-- Parameters: namespace; path, such as '$.section'; value, as text.
SELECT key, key_text, value, value_text, height, position, time, ledger
FROM state
WHERE namespace = $namespace
    AND CASE WHEN json_valid(value_text) THEN json_extract_string(value_text, $path) END = $value
    -- DuckDB also accepts trailing commas, NaN and Infinity, so look for those outside the strings.
    AND NOT regexp_matches(regexp_replace(value_text, '"(\\.|[^"\\])*"', '""', 'g'), '(?i),\s*[]}]|nan|inf')
ORDER BY key, ledger
