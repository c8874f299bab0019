-- What each organisation has sent. A transaction counts for the organisation that its sender belonged to at the time.
-- The organisation is NULL for senders that were not members. `steps` are the transactions that carry intents, links and
-- moves forward. An intent counts once, for the organisation that relayed its decision.
SELECT
    organisation,
    count(DISTINCT member) AS members,
    count(*) AS transactions,
    count(*) FILTER (WHERE outcome = 'applied') AS applied,
    count(*) FILTER (WHERE outcome <> 'applied') AS failed,
    sum(operations) AS operations,
    sum(bytes) AS bytes,
    min(time) AS first_time,
    max(time) AS last_time,
    count(step) AS steps,
    count(decision) AS intents
FROM transactions
GROUP BY organisation
ORDER BY organisation NULLS LAST
