-- Outages, chains of emitted events, and bad messages. In src/workers, see attempt/outage.rs, events/emitted.rs and
-- queues/split.rs.

ALTER TABLE jobs
    -- Attempts that an outage has ended since the job was created, or retried by hand.
    ADD interruptions integer NOT NULL DEFAULT 0,
    -- The emitted events that led to it. NULL until that is needed.
    ADD hops integer,
    -- The identity in its idempotency keys, if a subscriber's job has delivered another event than it was made for.
    ADD delivered_identity text,
    -- An earlier release has run it, and may have committed rows without a position.
    ADD precedes_positions boolean NOT NULL DEFAULT false,
    -- Its program could not start, or an output has lost rows, so later batches wait for its retry.
    ADD stops_queue boolean NOT NULL DEFAULT false,
    -- Its messages have gone to other jobs, so it never runs again.
    ADD is_split boolean NOT NULL DEFAULT false,
    -- It has some of the messages of such a job.
    ADD is_part boolean NOT NULL DEFAULT false;
UPDATE jobs SET precedes_positions = true WHERE generation > 0 AND state <> 'succeeded';
CREATE INDEX jobs_delivered ON jobs (delivered_identity) WHERE delivered_identity IS NOT NULL;
CREATE INDEX jobs_set_aside ON jobs (deployment) WHERE state = 'failed' AND trigger = 'queue';

-- How many jobs in a row have failed before the trigger's current one.
ALTER TABLE queue_triggers ADD set_aside integer NOT NULL DEFAULT 0;

-- The halves of split batches that have no job yet.
CREATE TABLE queue_parts (
    id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    deployment text NOT NULL,
    queue text NOT NULL,
    first_offset bigint NOT NULL,
    messages bigint NOT NULL,
    -- Of the first message.
    sent_at timestamptz NOT NULL,
    event text NOT NULL,
    FOREIGN KEY (deployment, queue) REFERENCES queue_triggers ON DELETE CASCADE
);
CREATE INDEX ON queue_parts (deployment, queue, first_offset);

-- A broken worker would otherwise set its whole queue aside, one message at a time.
CREATE VIEW stopped_queues AS SELECT name AS deployment, queue, job AS blocked_by,
CASE WHEN stops_queue THEN format('the queue %s waits, because %s', queue, error) ELSE format(
    'the queue %s waits, because 10 runs in a row have failed (%s); deploy a correction and use `nilas retry %s`, '
    'or give their messages up with `nilas cancel %s --state failed`', queue, error, name, name
) END AS cause
FROM queue_triggers JOIN deployments ON name = deployment JOIN jobs ON id = job
WHERE is_deployed AND state = 'failed' AND (stops_queue OR set_aside + 1 >= 10 AND jobs.revision = deployments.revision);

DROP VIEW due_queue_triggers;
CREATE VIEW due_queue_triggers AS SELECT due.*, last_offset, has_parts
FROM queue_triggers AS due JOIN queues ON queues.name = queue,
    LATERAL (SELECT EXISTS (SELECT FROM queue_parts WHERE deployment = due.deployment AND queue = due.queue)) AS _ (has_parts)
WHERE is_deployed AND (position < last_offset OR has_parts)
    AND NOT (SELECT paused FROM deployments WHERE name = due.deployment)
    AND coalesce((SELECT state NOT IN ('waiting', 'running') FROM jobs WHERE id = job), true)
    AND NOT EXISTS (SELECT FROM stopped_queues WHERE blocked_by = job);

CREATE VIEW stopped_subscriptions AS SELECT deployment, stream, blocked_by, cause FROM stopped_tables
UNION ALL SELECT deployment, queue, blocked_by, cause FROM stopped_queues;

CREATE VIEW subscription_status AS
SELECT deployment, 'table' AS kind, stream AS source, coalesce(waiting, 0) AS waiting,
    greatest(date_part('epoch', now() - oldest), 0) AS lag_seconds, cause AS stopped, blocked_by
FROM (SELECT deployment, stream FROM subscribers WHERE is_deployed AND stream <> '*') AS named
FULL JOIN (
    SELECT deployment, stream, count(*) AS waiting, min(created_at) AS oldest FROM open_commits AS job
    WHERE EXISTS (SELECT FROM subscribers WHERE deployment = job.deployment AND stream IN (job.stream, '*') AND is_deployed)
    GROUP BY deployment, stream
) AS backlog USING (deployment, stream)
LEFT JOIN stopped_tables USING (deployment, stream)
UNION ALL
SELECT deployment, 'queue', queue, last_offset - greatest(position, first_offset - 1) + coalesce(split, 0), greatest(date_part('epoch', now() - least(
    oldest,
    (SELECT created_at FROM jobs WHERE id = job AND finished_at IS NULL),
    (SELECT sent_at FROM queue_messages WHERE queue = name AND "offset" = greatest(position + 1, first_offset))
)), 0), cause, blocked_by
FROM queue_triggers JOIN queue_bounds ON name = queue
LEFT JOIN (
    SELECT deployment, queue, sum(messages)::bigint AS split, min(sent_at) AS oldest FROM queue_parts GROUP BY deployment, queue
) AS parts USING (deployment, queue)
LEFT JOIN stopped_queues USING (deployment, queue) WHERE is_deployed;

-- Stores the result of an attempt. Returns the job's new state, or NULL if the generation is not live. The outcomes:
--   succeeded, failed
--   fatal                 There is no retry.
--   stopped               The platform has ended the program.
--   interrupted, expired  An outage has ended the attempt, or its lease.
--   postponed             An outage has kept the program from starting.
CREATE OR REPLACE FUNCTION end_attempt(job bigint, claimed bigint, outcome text, message text) RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    -- An outage interrupts a job once. A job that meets this many is probably their cause.
    interruptions_max CONSTANT integer := 10;
    stored record;
    next_state text;
    pause_seconds float8;
BEGIN
    SELECT deployment, state, generation, failures, interruptions, is_cancelling, is_split INTO stored
        FROM jobs WHERE id = job FOR NO KEY UPDATE;
    IF NOT FOUND OR stored.state <> 'running' OR stored.generation <> claimed THEN
        RETURN NULL;
    END IF;
    IF outcome IN ('interrupted', 'expired') THEN
        outcome := CASE WHEN stored.interruptions < interruptions_max THEN 'interrupted' ELSE 'failed' END;
    END IF;
    next_state := CASE
        WHEN outcome = 'succeeded' THEN 'succeeded'
        WHEN stored.is_cancelling OR stored.is_split THEN 'cancelled'
        WHEN outcome IN ('stopped', 'interrupted', 'postponed') THEN 'waiting'
        WHEN outcome = 'failed' AND stored.failures + 1 < (SELECT attempts FROM deployments WHERE name = stored.deployment)
            THEN 'waiting'
        ELSE 'failed'
    END;
    IF next_state = 'waiting' THEN
        -- Less up to a quarter, so that retries spread out.
        pause_seconds := (1 - random() / 4) * CASE outcome
            WHEN 'failed' THEN least(4 ^ least(stored.failures, 6), 3600)
            WHEN 'interrupted' THEN 2 ^ stored.interruptions
            WHEN 'postponed' THEN 1
        END;
    END IF;
    UPDATE jobs SET
        state = next_state, lease_until = NULL, is_cancelling = false, error = message,
        failures = failures + (outcome IN ('failed', 'fatal'))::integer,
        interruptions = interruptions + (outcome = 'interrupted')::integer,
        is_withdrawn = is_withdrawn AND NOT is_split,
        finished_at = CASE WHEN next_state <> 'waiting' THEN clock_timestamp() END,
        run_at = coalesce(now() + make_interval(secs => pause_seconds), run_at)
    WHERE id = job;
    RETURN next_state;
END $$;
