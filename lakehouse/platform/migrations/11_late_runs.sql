-- Runs whose rows may have come too late for a scheduled reader. See src/workers/schedule/backfill/late_runs.rs.

-- For a commit or a batch, when it would have started if nothing had held it up. Its job can be much younger.
ALTER TABLE jobs ADD expected_at timestamptz;
-- When its last pause ended, or it was deployed after an absence.
ALTER TABLE deployments ADD resumed_at timestamptz NOT NULL DEFAULT now();
CREATE INDEX jobs_started_intervals ON jobs (deployment, interval_end, id DESC)
    WHERE interval_end IS NOT NULL AND state IN ('running', 'succeeded');

-- A row stays until its readers have been looked up.
CREATE TABLE late_runs (
    deployment text NOT NULL,
    -- The readers' intervals that overlap this time should have seen the run's rows.
    since timestamptz NOT NULL,
    until timestamptz NOT NULL,
    finished_at timestamptz NOT NULL
);

CREATE FUNCTION note_late_run() RETURNS trigger LANGUAGE plpgsql AS $$
DECLARE
    ordinary_delay CONSTANT interval := '1 minute';
    due timestamptz := coalesce(NEW.interval_end, NEW.expected_at, NEW.created_at);
BEGIN
    -- A reader's tick can be set to follow a slow interval, but not to avoid slow events.
    IF NEW.trigger = 'manual' OR NEW.generation = 1 AND NOT NEW.is_part AND NOT NEW.is_backfill
        AND (CASE NEW.trigger WHEN 'cron' THEN NEW.finished_at ELSE NEW.started_at END) < due + ordinary_delay
        AND NOT EXISTS (SELECT FROM deployments WHERE name = NEW.deployment AND resumed_at > due)
    THEN
        RETURN NULL;
    END IF;
    INSERT INTO late_runs SELECT NEW.deployment,
        CASE WHEN NEW.is_backfill THEN NEW.interval_start ELSE due - interval '1 microsecond' END,
        CASE WHEN NEW.is_backfill THEN due ELSE NEW.finished_at END,
        NEW.finished_at
    WHERE EXISTS (SELECT FROM schedules WHERE deployment <> NEW.deployment)
        -- The readers of a redo have their steps already.
        AND NOT EXISTS (
            SELECT FROM redo_steps WHERE deployment = NEW.deployment AND queued_at IS NOT NULL
                AND interval_start <= NEW.interval_start AND interval_end >= NEW.interval_end
        );
    IF FOUND THEN
        PERFORM pg_notify('nilas', 'late runs');
    END IF;
    RETURN NULL;
END $$;
CREATE TRIGGER note_late AFTER UPDATE OF finished_at ON jobs
    FOR EACH ROW WHEN (OLD.state = 'running' AND NEW.state = 'succeeded') EXECUTE FUNCTION note_late_run();

ALTER TABLE redo_steps ADD reason text NOT NULL DEFAULT 'a redo';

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
    SELECT deployment, format('its rows precede %s of %s; %s', reason, origin, coalesce(
        refusal || format(', or keep the rows with `nilas skip %s`', deployment), 'it waits for the workers before it'
    )) FROM redo_steps WHERE interval_start IS NOT NULL AND queued_at IS NULL
) AS causes JOIN deployments ON name = deployment GROUP BY deployment;
