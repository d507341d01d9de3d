-- The order of jobs, and the subscribers of tables. src/workers/subscribers.rs describes the protocol.

ALTER TABLE jobs
    -- The full name of the table whose commit this is. The jobs of a stream run one at a time.
    ADD stream text,
    -- -3 once it has been claimed. In a stream, -2 after a retry by hand, and -1 if it gave way to a missed commit.
    ADD precedence smallint NOT NULL DEFAULT 0,
    ADD is_backfill boolean NOT NULL DEFAULT false,
    -- Cancelled because its trigger or table is gone. It waits again when that returns.
    ADD is_withdrawn boolean NOT NULL DEFAULT false,
    -- Its next attempt only moves the position.
    ADD is_skipped boolean NOT NULL DEFAULT false;
ALTER TABLE queue_triggers ADD wait_ms bigint NOT NULL DEFAULT 0;

-- A row outlives its trigger. It says where to begin if no position is stored.
CREATE TABLE subscribers (
    deployment text NOT NULL,
    -- '*' stands for a trigger without a subject.
    stream text NOT NULL,
    is_deployed boolean NOT NULL,
    -- Where the feed was at the first deploy. If it did not know the table, the time decides.
    start jsonb,
    since timestamptz NOT NULL,
    -- Whether it may have moved from there, so that a missing position is a lost one.
    has_started boolean NOT NULL DEFAULT false,
    is_table_missing boolean NOT NULL DEFAULT false,
    PRIMARY KEY (deployment, stream)
);
CREATE INDEX ON subscribers (stream);

-- Requests to compare a subscriber's position with its table. Adding one takes no lock.
CREATE TABLE catch_ups (
    id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    deployment text NOT NULL,
    stream text NOT NULL
);

CREATE VIEW commit_triggers AS SELECT deployment, catalog, coalesce(
    CASE WHEN catalog ~ '[."]' THEN '"' || replace(catalog, '"', '""') || '"' ELSE catalog END || '.' || subject, '*'
) AS stream
FROM subscriptions, substr(source, length('/catalogs/') + 1) AS catalog
WHERE type = 'org.apache.iceberg.snapshot.committed' AND (source IS NULL OR source LIKE '/catalogs/%');

CREATE VIEW feed_marks AS SELECT DISTINCT ON (table_name) table_name,
    jsonb_build_object('table_uuid', uuid, 'snapshot_id', snapshot_id, 'timestamp_ms', timestamp_ms, 'epoch', epoch) AS mark
FROM feed_positions WHERE dropped_at IS NULL ORDER BY table_name, revision DESC;

-- The feed's events among the existing jobs. Postgres cannot parse every other event.
CREATE TEMPORARY VIEW commit_jobs AS SELECT id, deployment, state, CASE
    WHEN event ~ '^\{"id":"[^"]*","source":"/catalogs/[^"]*","type":"org\.apache\.iceberg\.snapshot\.committed"' THEN event::json
END AS event FROM jobs WHERE trigger = 'event';

UPDATE jobs SET stream = (SELECT event #>> '{data,table}' FROM commit_jobs WHERE id = jobs.id)
    WHERE trigger = 'event' AND (state = 'waiting' OR state = 'running');
UPDATE jobs SET precedence = -3 WHERE generation > 0 AND stream IS NULL AND (state = 'waiting' OR state = 'running');

DROP INDEX jobs_due;
-- Unlike IS NULL, the comparison of a number lets Postgres use the order of the later columns.
CREATE INDEX jobs_due ON jobs (deployment, (num_nulls(stream)), is_backfill, run_at, id) WHERE state = 'waiting';
CREATE INDEX jobs_retrying ON jobs (deployment, run_at) WHERE state = 'waiting' AND precedence = -3;
CREATE INDEX jobs_withdrawn ON jobs (deployment, stream) WHERE is_withdrawn;
CREATE INDEX jobs_open ON jobs (deployment, stream, precedence, id)
    WHERE stream IS NOT NULL AND state <> 'succeeded' AND (state <> 'cancelled' OR NOT is_withdrawn);

-- The jobs that a stream has yet to get past. The first by precedence and ID holds up the others.
CREATE VIEW open_commits AS
SELECT id, deployment, stream, precedence, state, event, run_at, created_at, finished_at, error FROM jobs
WHERE stream IS NOT NULL AND state <> 'succeeded' AND (state <> 'cancelled' OR NOT is_withdrawn);

-- The batches that return with their trigger: its current one, and those that were retried by hand.
CREATE VIEW withdrawn_batches AS
SELECT id, deployment, substring(left(event, 1000) FROM '"source":"/queues/([^"]*)"') AS queue FROM jobs
WHERE is_withdrawn AND trigger = 'queue';

-- An existing subscriber begins at its oldest unfinished job, or else where the feed is.
INSERT INTO subscribers SELECT DISTINCT deployment, stream, true, NULL::jsonb, started_at FROM commit_triggers, feed;
INSERT INTO subscribers SELECT DISTINCT deployment, table_name, false, mark, now()
    FROM commit_triggers JOIN feed_marks ON stream IN (table_name, '*')
    ON CONFLICT (deployment, stream) DO UPDATE SET start = excluded.start;
UPDATE subscribers SET start = NULL, since = '9999-01-01'
    WHERE (deployment, stream) IN (SELECT deployment, stream FROM open_commits);
-- One that is not deployed continues after its last success.
INSERT INTO subscribers SELECT DISTINCT ON (1, 2) deployment, event #>> '{data,table}', false, jsonb_build_object(
    'table_uuid', event #>> '{data,table_uuid}', 'snapshot_id', (event #>> '{data,snapshot_id}')::bigint,
    'timestamp_ms', 0, 'epoch', substring(event ->> 'id' FROM '\d+$')::bigint
), now() FROM commit_jobs
WHERE state = 'succeeded' AND deployment NOT IN (SELECT name FROM deployments) AND event IS NOT NULL
ORDER BY 1, 2, id DESC;
DROP VIEW commit_jobs;

CREATE VIEW stopped_tables AS
SELECT deployment, stream, NULL::bigint AS blocked_by, format(
    '%s was dropped or renamed; bring it back, or deploy with its new name, and the worker continues from its position. '
    'If it was created again, its first commit sends a reset', stream
) AS cause FROM subscribers WHERE is_deployed AND is_table_missing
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

-- Stores results, ends expired leases and claims up to `slots` jobs, so that all share one commit.
-- Deployments take turns in the order of their names, starting after `previous`.
--
-- Returns a row for each job whose state changed, and last a row without a job that says how long
-- the caller may sleep unless it is notified.
CREATE OR REPLACE FUNCTION dispatch(
    ended bigint[], generations bigint[], outcomes text[], messages text[],
    slots integer, previous text, lease_seconds float8
) RETURNS TABLE (
    id bigint, state text, deployment text, generation bigint, identity text, event text,
    revision bigint, record jsonb, sleep_seconds float8
) LANGUAGE plpgsql
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_sort = off SET enable_incremental_sort = off SET jit = off
SET plan_cache_mode = force_generic_plan AS $$
#variable_conflict use_column
DECLARE
    -- When to look again at something that another transaction has locked.
    soon CONSTANT timestamptz := now() + interval '50 ms';
    wake_at timestamptz;
    turn text := previous;
    has_wrapped boolean := false;
    due_at timestamptz;
    settings deployments;
    room integer;
    candidate bigint;
BEGIN
    FOR i IN 1 .. cardinality(ended) LOOP
        id := ended[i];
        state := end_attempt(ended[i], generations[i], outcomes[i], messages[i]);
        RETURN NEXT;
    END LOOP;
    FOR id, generation IN
        SELECT id, generation FROM jobs WHERE state = 'running' AND lease_until <= now() FOR NO KEY UPDATE SKIP LOCKED
    LOOP
        state := end_attempt(id, generation, 'expired', 'the lease expired: the platform that ran the job stopped, or lost Postgres');
        RETURN NEXT;
    END LOOP;

    -- A few index lookups for each deployment with waiting jobs, however many it has.
    WHILE slots > 0 LOOP
        -- Only one index has this order. Another could lead through all finished jobs.
        SELECT deployment INTO turn FROM jobs
            WHERE state = 'waiting' AND deployment > turn ORDER BY deployment, num_nulls(stream) LIMIT 1;
        EXIT WHEN has_wrapped AND (turn IS NULL OR turn > previous);
        IF turn IS NULL THEN
            turn := '';
            has_wrapped := true;
            CONTINUE;
        END IF;
        SELECT * INTO settings FROM deployments WHERE name = turn;
        IF NOT FOUND THEN
            -- These were added while the deployment was being removed.
            UPDATE jobs SET state = 'cancelled', finished_at = now(), is_withdrawn = (stream IS NOT NULL OR trigger = 'queue')
                WHERE deployment = turn AND state = 'waiting' AND NOT EXISTS (SELECT FROM deployments WHERE name = turn);
            CONTINUE;
        END IF;
        CONTINUE WHEN settings.paused;
        -- Only the holder of this lock claims for the deployment, so the count below cannot rise meanwhile.
        IF NOT pg_try_advisory_xact_lock(hashtext('nilas claim'), hashtext(turn)) THEN
            wake_at := least(wake_at, soon);
            CONTINUE;
        END IF;
        SELECT least(slots, settings.concurrency - count(*) FILTER (WHERE deployment = turn)) INTO room
            FROM jobs WHERE state = 'running';
        CONTINUE WHEN room <= 0;
        FOR candidate, due_at IN
            SELECT id, run_at FROM next_jobs(turn, settings.concurrency = 1, room)
            ORDER BY run_at > clock_timestamp(), is_backfill, run_at, id
        LOOP
            PERFORM FROM jobs WHERE id = candidate AND finished_at IS NULL AND run_at <= clock_timestamp()
                FOR NO KEY UPDATE SKIP LOCKED;
            IF NOT FOUND THEN
                wake_at := least(wake_at, greatest(due_at, soon));
                EXIT WHEN settings.concurrency = 1;
                CONTINUE;
            END IF;
            RETURN QUERY UPDATE jobs SET
                state = 'running', generation = generation + 1, revision = settings.revision,
                precedence = -3, is_withdrawn = false,
                lease_until = clock_timestamp() + make_interval(secs => lease_seconds),
                started_at = clock_timestamp(), first_started_at = coalesce(first_started_at, now())
            WHERE id = candidate
            RETURNING id, state, deployment, generation, identity, event, revision, settings.record, NULL::float8;
            slots := slots - 1;
            room := room - 1;
            EXIT WHEN room = 0;
        END LOOP;
    END LOOP;

    -- Claims are not announced. Leases are read last, so a job that another process has just claimed is
    -- seen either as waiting above or as running here.
    wake_at := least(wake_at, (SELECT min(greatest(lease_until, soon)) FROM jobs WHERE state = 'running'));
    id := NULL;
    sleep_seconds := extract(epoch FROM wake_at - clock_timestamp());
    RETURN NEXT;
END $$;

-- The waiting jobs from which `dispatch` may choose a deployment's next `room`, once they are due.
-- It is STABLE so that all its statements see the same jobs.
CREATE FUNCTION next_jobs(target text, is_serial boolean, room integer)
RETURNS TABLE (id bigint, is_backfill boolean, run_at timestamptz) LANGUAGE plpgsql STABLE AS $$
#variable_conflict use_column
DECLARE
    turn text := '';
    head_state text;
BEGIN
    IF is_serial THEN
        RETURN QUERY SELECT id, is_backfill, run_at FROM jobs
            WHERE state = 'waiting' AND precedence = -3 AND deployment = target ORDER BY run_at LIMIT 1;
        IF FOUND THEN
            RETURN;
        END IF;
    END IF;
    RETURN QUERY SELECT id, is_backfill, run_at FROM jobs
        WHERE state = 'waiting' AND num_nulls(stream) = 1 AND deployment = target AND NOT is_backfill ORDER BY run_at, id LIMIT room;
    RETURN QUERY SELECT id, is_backfill, run_at FROM jobs
        WHERE state = 'waiting' AND num_nulls(stream) = 1 AND deployment = target AND is_backfill ORDER BY run_at, id LIMIT room;
    LOOP
        SELECT id, false, run_at, stream, state INTO id, is_backfill, run_at, turn, head_state FROM open_commits
            WHERE deployment = target AND stream > turn ORDER BY stream, precedence, id LIMIT 1;
        EXIT WHEN NOT FOUND;
        IF head_state = 'waiting'
            AND (SELECT count(*) FILTER (WHERE deployment = target AND stream = turn) FROM jobs WHERE state = 'running') = 0
        THEN
            RETURN NEXT;
        END IF;
    END LOOP;
END $$;
