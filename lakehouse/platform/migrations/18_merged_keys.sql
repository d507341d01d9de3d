-- The interval whose run last wrote or deleted each key of a merge. See src/workers/schedule/merges.rs.
CREATE TABLE merged_keys (
    position_name text NOT NULL,
    table_uuid text NOT NULL,
    hash bigint NOT NULL,
    times tstzrange NOT NULL,
    -- The interval has run again without this key.
    is_abandoned boolean NOT NULL,
    PRIMARY KEY (position_name, table_uuid, hash)
);
CREATE INDEX ON merged_keys USING gist (times);
CREATE INDEX ON merged_keys (position_name, table_uuid) WHERE is_abandoned;

-- A subscriber whose table exists without a snapshot has a notice that says how to make one.
CREATE OR REPLACE VIEW stopped_tables AS
SELECT deployment, stream, NULL::bigint AS blocked_by, coalesce(notice, format(
    '%s was dropped or renamed; bring it back, or deploy with its new name, and the worker continues from its position. '
    'If it was created again, its first commit sends a reset', stream
)) AS cause FROM subscribers WHERE is_deployed AND is_table_missing
UNION ALL
SELECT deployment, stream, id, format(
    'the commits of %s wait for run %s, which %s; use `nilas retry %s`, or give its commit up with `nilas skip %s`',
    stream, id, CASE state WHEN 'failed' THEN format('failed (%s)', error) ELSE 'was cancelled' END, id, deployment
) FROM (
    SELECT DISTINCT ON (deployment, stream) deployment, stream, id, state, error FROM open_commits
    ORDER BY deployment, stream, precedence, id
) AS head WHERE state IN ('failed', 'cancelled') AND (
    SELECT bool_and(NOT is_table_missing) FROM subscribers
    WHERE deployment = head.deployment AND stream IN (head.stream, '*') AND is_deployed
);
