-- The balance of every account, in the smallest unit of its asset. The totals of each asset sum to zero.
WITH
-- A balance has at most 38 digits, but a partial sum of postings can have more. The last 20 digits are therefore summed
-- apart from the others.
halves AS (
    SELECT
        ledger, namespace, asset, account_id,
        sum(CAST(amount DIV 100000000000000000000 AS DECIMAL(38, 0))) AS high,
        sum(amount % 100000000000000000000) AS low
    FROM postings
    GROUP BY ledger, namespace, asset, account_id
),
carried AS (
    SELECT
        ledger, namespace, asset, account_id,
        CAST(high + low DIV 100000000000000000000 AS BIGINT) AS high,
        low % 100000000000000000000 AS low
    FROM halves
),
totals AS (
    -- The product leaves out one unit of `high`, because it could have 39 digits if `low` has the opposite sign.
    SELECT
        ledger, namespace, asset, account_id,
        CAST(
            (high - CAST(sign(high) AS INT)) * 100000000000000000000
                + (low + CAST(sign(high) AS INT) * 100000000000000000000)
            AS DECIMAL(38, 0)
        ) AS total
    FROM carried
),
open_holds AS (
    SELECT ledger, namespace, asset, account_id, max(amount) AS amount
    FROM holds
    GROUP BY ledger, namespace, asset, account_id, hold_id
    HAVING bool_and(kind = 'hold')
),
reserved AS (
    SELECT ledger, namespace, asset, account_id, sum(amount) AS held
    FROM open_holds
    GROUP BY ledger, namespace, asset, account_id
),
-- The short name of an account depends on the membership, so the one that was used last is shown.
names AS (
    SELECT ledger, account_id, max_by(account, height) AS account
    FROM (
        SELECT ledger, account_id, account, height FROM accounts
        UNION ALL SELECT ledger, account_id, account, height FROM postings
        UNION ALL SELECT ledger, account_id, account, height FROM holds
    ) AS uses
    GROUP BY ledger, account_id
)
SELECT
    namespace,
    asset,
    names.account,
    account_id,
    coalesce(total, 0) - coalesce(held, 0) AS available,
    coalesce(held, 0) AS held,
    coalesce(total, 0) AS total,
    decimals,
    ledger
FROM accounts
JOIN (SELECT ledger, namespace, asset, decimals FROM assets) AS definitions USING (ledger, namespace, asset)
JOIN names USING (ledger, account_id)
LEFT JOIN totals USING (ledger, namespace, asset, account_id)
LEFT JOIN reserved USING (ledger, namespace, asset, account_id)
ORDER BY ledger, namespace, asset, account_id
