-- Failovers, and the runs that a restore may have erased. See src/workers/restores.rs and attempt/forgotten.rs.

-- A promotion changes it, and a restart does not. NULL on servers that hide their WAL.
CREATE FUNCTION current_timeline() RETURNS text LANGUAGE plpgsql AS $$
BEGIN
    RETURN left(pg_walfile_name(pg_current_wal_insert_lsn()), 8);
EXCEPTION WHEN OTHERS THEN
    RETURN NULL;
END $$;

-- A restore has lost at most what happened to the deployment between these times.
CREATE TABLE lost_periods (
    deployment text NOT NULL,
    -- '-infinity' if the whole database was lost.
    since timestamptz NOT NULL,
    until timestamptz NOT NULL,
    -- Of a table's commits, only the first after the position can have been running. These tables have had theirs.
    resumed_streams text[] NOT NULL DEFAULT '{}',
    PRIMARY KEY (deployment, until)
);
INSERT INTO lost_periods SELECT name, lost_since, lost_until FROM deployments, continuity WHERE lost_until IS NOT NULL;
ALTER TABLE continuity DROP lost_since, DROP lost_until, ADD timeline text;
UPDATE continuity SET timeline = current_timeline();

-- The earliest time at which it may have had an attempt that a restore has erased.
ALTER TABLE jobs ADD forgotten_since timestamptz;

DROP VIEW incomplete_deployments;
ALTER TABLE losses DROP CONSTRAINT losses_pkey, DROP since,
    ADD cause text NOT NULL DEFAULT 'Postgres was lost or restored', ADD PRIMARY KEY (deployment, cause);
ALTER TABLE losses ALTER cause DROP DEFAULT;

-- Records a lost period that ends now, and marks the worker if it depends on anything that only Postgres has.
CREATE FUNCTION note_lost_period(target text, lost_since timestamptz) RETURNS void LANGUAGE sql AS $$
    INSERT INTO lost_periods VALUES (target, lost_since, now()) ON CONFLICT DO NOTHING;
    UPDATE schedules SET forgotten_until = greatest(forgotten_until, now()) WHERE deployment = target;
    -- Whoever forced a job did not know of the attempts that followed.
    UPDATE jobs SET is_forced = false WHERE deployment = target AND is_forced AND finished_at IS NULL;
    INSERT INTO losses SELECT target, CASE WHEN isfinite(lost_since) THEN format(
        'Postgres was restored or has failed over, so the %s since %s may be missing',
        what, to_char(lost_since AT TIME ZONE 'UTC', 'YYYY-MM-DD"T"HH24:MI:SS"Z"')
    ) ELSE format('Postgres was lost, so %s may be missing', what) END
    FROM (
        SELECT deployment, 'messages and events' AS what FROM receivers
        UNION SELECT deployment, 'messages and acknowledgements of its queues' FROM queue_grants
        UNION SELECT deployment, 'intervals, backfills and redos' FROM schedules
        UNION SELECT deployment, 'changes to its state' FROM state_values
    ) AS dependent WHERE deployment = target ON CONFLICT DO NOTHING;
$$;

CREATE VIEW incomplete_deployments AS SELECT deployment, string_agg(cause, '. Also, ' ORDER BY cause) AS cause FROM (
    SELECT deployment, format(
        'run %s has failed (%s), so its results are missing; use `nilas retry %s`, or give the failed runs up with '
        '`nilas cancel %3$s --state failed`', id, error, name
    ) AS cause
    FROM deployments, LATERAL (
        -- A batch stops its queue only while it is the trigger's latest.
        SELECT * FROM unsettled_failures
        WHERE deployment = name AND NOT (stops_queue AND id IN (SELECT blocked_by FROM stopped_queues)) ORDER BY id LIMIT 1
    ) AS oldest
    UNION
    SELECT deployment, format(
        '%s; check the outputs, send or run again what they lack, and confirm with `nilas skip %s`',
        string_agg(cause, '; ' ORDER BY cause), deployment
    ) FROM losses GROUP BY deployment
    UNION
    SELECT deployment, format('its rows precede a redo of %s; %s', origin, coalesce(
        refusal || format(', or keep the rows with `nilas skip %s`', deployment), 'it waits for the workers before it'
    )) FROM redo_steps WHERE interval_start IS NOT NULL AND queued_at IS NULL
) AS causes JOIN deployments ON name = deployment GROUP BY deployment;
