-- What a deployment's outputs lack although it keeps running. In src/workers, see attempt/late.rs, restores.rs and
-- schedule/backfill/followers.rs.

ALTER TABLE jobs
    -- It was retried by hand, and so may run after later jobs.
    ADD is_retried boolean NOT NULL DEFAULT false,
    -- Its last retry or backfill had --force.
    ADD is_forced boolean NOT NULL DEFAULT false,
    -- Its failure needs no operator: its interval has a newer job, or it precedes this migration.
    ADD is_settled boolean NOT NULL DEFAULT false;
UPDATE jobs SET is_settled = true WHERE state = 'failed';

-- The failures that later jobs pass. Whoever starts a manual run sees its result.
CREATE INDEX jobs_unsettled ON jobs (deployment, id)
    WHERE state = 'failed' AND NOT is_settled AND stream IS NULL AND trigger <> 'manual';
CREATE VIEW unsettled_failures AS SELECT id, deployment, error, stops_queue FROM jobs
    WHERE state = 'failed' AND NOT is_settled AND stream IS NULL AND trigger <> 'manual';

-- One row, by which a restored database is recognised.
CREATE TABLE continuity (
    -- The bucket has a copy, which is never ahead unless the database has gone back.
    counter bigint NOT NULL,
    counted_at timestamptz NOT NULL,
    -- Of this table. Loading a dump changes the OID, but not this number.
    table_oid bigint NOT NULL,
    -- The last restore has lost at most what happened between these times.
    lost_since timestamptz,
    lost_until timestamptz
);
INSERT INTO continuity VALUES (0, now(), 'continuity'::regclass::oid::bigint);

-- The workers whose events exist only in Postgres.
CREATE VIEW receivers AS SELECT name AS deployment FROM deployments WHERE webhook_secret IS NOT NULL
UNION SELECT deployment FROM subscriptions WHERE type <> 'org.apache.iceberg.snapshot.committed'
UNION SELECT deployment FROM queue_triggers;

-- Receivers that may have lost events. A row stays until `nilas skip`.
CREATE TABLE losses (
    deployment text PRIMARY KEY,
    -- '-infinity' if the whole database was lost.
    since timestamptz NOT NULL
);

-- The workers that have yet to finish their part of a redo.
CREATE TABLE redo_steps (
    id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    round text NOT NULL,
    origin text NOT NULL,
    deployment text NOT NULL,
    -- The workers whose steps in this round come first.
    writers text[] NOT NULL,
    -- NULL if no interval has to run again.
    interval_start timestamptz,
    interval_end timestamptz,
    created_at timestamptz NOT NULL DEFAULT now(),
    -- When the writers had finished, and when its own jobs were made.
    ready_at timestamptz,
    queued_at timestamptz,
    -- Why they cannot be made.
    refusal text
);

CREATE VIEW incomplete_deployments AS SELECT deployment, string_agg(cause, '. Also, ' ORDER BY cause) AS cause FROM (
    SELECT deployment, format(
        'run %s has failed (%s), so its results are missing; use `nilas retry %s`, or give the failed runs up with '
        '`nilas cancel %3$s --state failed`', id, error, name
    ) AS cause
    FROM deployments, LATERAL (
        SELECT * FROM unsettled_failures WHERE deployment = name AND NOT stops_queue ORDER BY id LIMIT 1
    ) AS oldest
    UNION
    SELECT deployment, CASE WHEN isfinite(since) THEN format(
        'Postgres was restored, so the messages and events since %s may be missing, and runs may send theirs twice',
        to_char(since AT TIME ZONE 'UTC', 'YYYY-MM-DD"T"HH24:MI:SS"Z"')
    ) ELSE 'Postgres was lost, with any messages and events that were waiting' END
        || format('; check the outputs, send what they lack, and confirm with `nilas skip %s`', deployment)
    FROM losses
    UNION
    SELECT deployment, format('its rows precede a redo of %s; %s', origin, coalesce(
        refusal || format(', or keep the rows with `nilas skip %s`', deployment), 'it waits for the workers before it'
    )) FROM redo_steps WHERE interval_start IS NOT NULL AND queued_at IS NULL
) AS causes JOIN deployments ON name = deployment GROUP BY deployment;
