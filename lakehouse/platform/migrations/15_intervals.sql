-- Schedules get a position, and follow the commits of the tables that they read. See src/workers/schedule.rs.

ALTER TABLE schedules
    -- See src/workers/schedule/position.rs.
    ADD position jsonb NOT NULL DEFAULT '{}',
    -- What the position lacks and the platform does not run, with the command that runs it.
    ADD mark text;
CREATE INDEX ON schedules (deployment) WHERE mark IS NOT NULL;

-- Requests to compare a position with the worker's tables and jobs. Adding one takes no lock.
CREATE TABLE schedule_checks (
    id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    deployment text NOT NULL,
    -- The check waits for further requests, but not beyond this time.
    deadline timestamptz NOT NULL DEFAULT now(),
    created_at timestamptz NOT NULL DEFAULT now()
);

CREATE FUNCTION announce_check() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    PERFORM pg_notify('nilas', 'schedule checks');
    RETURN NULL;
END $$;
CREATE TRIGGER announce AFTER INSERT ON schedule_checks FOR EACH ROW EXECUTE FUNCTION announce_check();

-- A check leaves the intervals of unfinished and failed jobs alone, so another one has to follow when that ends.
CREATE FUNCTION check_after_job() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO schedule_checks (deployment, deadline)
        VALUES (NEW.deployment, now() + CASE NEW.state WHEN 'succeeded' THEN interval '1 minute' ELSE interval '0' END);
    RETURN NULL;
END $$;
CREATE TRIGGER check_schedule AFTER UPDATE OF state ON jobs FOR EACH ROW
    WHEN (NEW.trigger = 'cron' AND NEW.state <> OLD.state AND (NEW.finished_at IS NOT NULL OR OLD.finished_at IS NOT NULL))
    EXECUTE FUNCTION check_after_job();

-- The tables and queues that a deployment reads, and those that it writes. Only the names of tables have dots.
CREATE FUNCTION inputs_of(record jsonb) RETURNS text[] LANGUAGE sql IMMUTABLE AS $$
    SELECT ARRAY(SELECT jsonb_array_elements_text(jsonb_path_query_array(record, '$.record.grants.read[*]')
        || jsonb_path_query_array(record, '$.record.triggers[*].subject ? (@ != null)')
        || jsonb_path_query_array(record, '$.record.triggers[*].queue')))
$$;
CREATE FUNCTION outputs_of(record jsonb) RETURNS text[] LANGUAGE sql IMMUTABLE AS $$
    SELECT ARRAY(SELECT jsonb_array_elements_text(jsonb_path_query_array(record, '$.record.outputs.*.table')
        || jsonb_path_query_array(record, '$.record.grants.write[*]')
        || jsonb_path_query_array(record, '$.record.grants.queues[*]')))
$$;
CREATE INDEX ON deployments USING gin (inputs_of(record)) WITH (fastupdate = off);
CREATE INDEX ON deployments USING gin (outputs_of(record)) WITH (fastupdate = off);

DROP INDEX jobs_held, jobs_started_intervals;
CREATE INDEX jobs_intervals ON jobs (deployment, interval_end) WHERE interval_end IS NOT NULL;
CREATE INDEX jobs_unfinished_intervals ON jobs (deployment, id) WHERE interval_end IS NOT NULL AND state <> 'succeeded';

-- The jobs that waited for their writers start, oldest interval first.
UPDATE jobs SET run_at = now() - place * interval '1 microsecond' FROM (
    SELECT id, row_number() OVER (ORDER BY interval_end DESC) AS place FROM jobs WHERE run_at = '9999-01-01Z'
) AS held WHERE jobs.id = held.id;
-- From now on, an interval's cancelled job marks its worker until it is settled.
UPDATE jobs SET is_settled = true WHERE trigger = 'cron' AND state = 'cancelled';

-- The positions follow from the jobs. What had yet to follow a redo or a late run becomes stale.
CREATE TEMPORARY VIEW known_times (deployment, kind, since, until) AS
SELECT deployment, kind, interval_start, interval_end FROM jobs, unnest(CASE
    WHEN state = 'succeeded' THEN '{wanted,covered}'::text[]
    WHEN NOT is_settled THEN '{wanted,owed}'::text[]
END) AS kind WHERE interval_end IS NOT NULL
UNION ALL
SELECT deployment, 'presumed',
    coalesce(start, (SELECT min((document ->> 'created_at')::timestamptz) FROM revisions WHERE name = deployment)),
    least(forgotten_until, interval_start)
FROM schedules WHERE forgotten_until IS NOT NULL
UNION ALL
SELECT deployment, 'touched', interval_start, interval_end FROM redo_steps WHERE queued_at IS NULL
UNION ALL
SELECT deployment, 'touched', interval_start, interval_end FROM missed_changes
UNION ALL
SELECT reader.name, 'touched', since, until FROM late_runs
JOIN deployments AS writer ON writer.name = deployment
JOIN deployments AS reader ON inputs_of(reader.record) && outputs_of(writer.record) AND reader.name <> writer.name;

WITH ordered AS (
    SELECT *, max(until) OVER (
        PARTITION BY deployment, kind ORDER BY since, until ROWS BETWEEN UNBOUNDED PRECEDING AND 1 PRECEDING
    ) AS reached FROM known_times WHERE since < until
), numbered AS (
    SELECT *, count(*) FILTER (WHERE since > reached) OVER (PARTITION BY deployment, kind ORDER BY since, until) AS gaps
    FROM ordered
), joined AS (
    SELECT deployment, kind, jsonb_build_array(
        (extract(epoch FROM min(since)) * 1000000)::bigint, (extract(epoch FROM max(until)) * 1000000)::bigint
    ) AS times FROM numbered GROUP BY deployment, kind, gaps
), listed AS (
    SELECT deployment, kind, jsonb_agg(times) AS ranges FROM joined GROUP BY deployment, kind
)
UPDATE schedules SET position = ranges
FROM (SELECT deployment, jsonb_object_agg(kind, ranges) AS ranges FROM listed GROUP BY deployment) AS derived
WHERE schedules.deployment = derived.deployment;
DROP VIEW known_times;

-- Readers follow the commits from where the feed is. Its names include the catalog, and those of grants may not.
UPDATE schedules SET position = position || jsonb_build_object('sources', (
    SELECT coalesce(jsonb_object_agg(source, mark || jsonb_build_object('uuid', mark -> 'table_uuid')), '{}')
    FROM deployments, unnest(inputs_of(record)) AS source, LATERAL (
        SELECT mark, count(*) OVER () AS matches FROM feed_marks WHERE source IN (table_name, substring(table_name FROM '\.(.*)'))
    ) AS found WHERE name = deployment AND matches = 1 AND jsonb_exists(record #> '{record,grants,read}', source)
));
INSERT INTO schedule_checks (deployment) SELECT deployment FROM schedules WHERE state <> 'removed';

CREATE OR REPLACE VIEW incomplete_deployments AS SELECT deployment, string_agg(cause, '. Also, ' ORDER BY cause) AS cause FROM (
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
    SELECT deployment, mark FROM schedules WHERE mark IS NOT NULL AND state <> 'removed'
    UNION
    -- A failed run is shown above, until it is given up.
    SELECT own.deployment, format(
        'its schedule waits for run %s, which has not succeeded; use `nilas retry %1$s`, or deploy a later `start` to give it up', id
    ) FROM schedules AS own JOIN jobs ON id = awaited_job
    WHERE own.state <> 'removed' AND (jobs.state = 'cancelled' OR jobs.state = 'failed' AND is_settled)
) AS causes JOIN deployments ON name = deployment GROUP BY deployment;

DROP TRIGGER note_late ON jobs;
DROP FUNCTION note_late_run;
DROP TABLE late_runs, redo_steps, missed_changes, event_senders;
ALTER TABLE jobs DROP expected_at;
ALTER TABLE deployments DROP late_before, DROP flush_before;
