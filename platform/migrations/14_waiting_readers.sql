-- Scheduled runs wait for the workers that write their tables. See src/workers/schedule/writers.rs.

CREATE INDEX jobs_held ON jobs (deployment, id) WHERE state = 'waiting' AND run_at = '9999-01-01Z';

-- A batch with a message from before this time does not wait to fill.
ALTER TABLE deployments ADD flush_before timestamptz NOT NULL DEFAULT '-infinity';
-- The runs of earlier events are late: the worker was paused or undeployed until then, or a reader has stopped waiting.
ALTER TABLE deployments RENAME resumed_at TO late_before;

CREATE OR REPLACE FUNCTION note_late_run() RETURNS trigger LANGUAGE plpgsql AS $$
DECLARE
    ordinary_delay CONSTANT interval := '1 minute';
    due timestamptz := coalesce(NEW.interval_end, NEW.expected_at, NEW.created_at);
BEGIN
    IF NEW.trigger = 'manual' OR NEW.generation = 1 AND NOT NEW.is_part AND NOT NEW.is_backfill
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
