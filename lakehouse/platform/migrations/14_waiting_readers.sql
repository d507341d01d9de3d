-- Scheduled runs wait for the workers that write their tables. See src/workers/schedule/writers.rs.

CREATE INDEX jobs_held ON jobs (deployment, id) WHERE state = 'waiting' AND run_at = '9999-01-01Z';

-- Whose emitted events have made jobs for whom. A trigger need not name its source.
CREATE TABLE event_senders (receiver text, sender text, PRIMARY KEY (receiver, sender));

-- A batch with a message from before this time does not wait to fill.
ALTER TABLE deployments ADD flush_before timestamptz NOT NULL DEFAULT '-infinity';
-- The runs of earlier events are late: the worker was paused or undeployed until then, or a reader has stopped waiting.
ALTER TABLE deployments RENAME resumed_at TO late_before;

CREATE OR REPLACE FUNCTION note_late_run() RETURNS trigger LANGUAGE plpgsql AS $$
DECLARE
    ordinary_delay CONSTANT interval := '1 minute';
    due timestamptz := coalesce(NEW.interval_end, NEW.expected_at, NEW.created_at);
BEGIN
    IF NEW.trigger = 'manual' OR NEW.generation = 1 AND NOT (NEW.is_retried OR NEW.is_part OR NEW.is_backfill)
        AND NEW.finished_at < due + ordinary_delay
        AND NOT EXISTS (SELECT FROM deployments WHERE name = NEW.deployment AND late_before > due)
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
    UNION
    -- A failed run is shown above, until it is given up.
    SELECT own.deployment, format(
        'its schedule waits for run %s, which has not succeeded; use `nilas retry %1$s`, or deploy a later `start` to give it up', id
    ) FROM schedules AS own JOIN jobs ON id = awaited_job
    WHERE own.state <> 'removed' AND (jobs.state = 'cancelled' OR jobs.state = 'failed' AND is_settled)
) AS causes JOIN deployments ON name = deployment GROUP BY deployment;
