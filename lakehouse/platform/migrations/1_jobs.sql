-- Deployments, their triggers, and the job queue. src/workers/jobs.rs describes the protocol.

CREATE TABLE deployments (
    name text PRIMARY KEY,
    revision bigint NOT NULL,
    paused boolean NOT NULL,
    concurrency integer NOT NULL,
    attempts integer NOT NULL,
    -- The name of the secret, not its value.
    webhook_secret text,
    record jsonb NOT NULL
);

CREATE TABLE subscriptions (
    deployment text NOT NULL REFERENCES deployments ON DELETE CASCADE,
    type text NOT NULL,
    source text,
    subject text
);
CREATE INDEX ON subscriptions USING hash (type);
CREATE INDEX ON subscriptions (deployment);

CREATE TABLE jobs (
    id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    deployment text NOT NULL,
    identity text NOT NULL,
    trigger text NOT NULL,
    -- JSON. The type jsonb would refuse \u0000 and rewrite numbers.
    event text NOT NULL,
    state text NOT NULL DEFAULT 'waiting'
        CHECK (state IN ('waiting', 'running', 'succeeded', 'failed', 'cancelled')),
    -- Incremented by each claim, so it is also the number of the attempt.
    generation bigint NOT NULL DEFAULT 0,
    -- Failed attempts since the job was created, or retried by hand.
    failures integer NOT NULL DEFAULT 0,
    -- A running job keeps its state, and its share of the concurrency, until its program has ended.
    is_cancelling boolean NOT NULL DEFAULT false,
    revision bigint,
    run_at timestamptz NOT NULL DEFAULT now(),
    lease_until timestamptz,
    created_at timestamptz NOT NULL DEFAULT now(),
    first_started_at timestamptz,
    started_at timestamptz,
    finished_at timestamptz,
    interval_start timestamptz,
    interval_end timestamptz,
    error text,
    UNIQUE (identity, deployment)
)
-- Claims step over dead index entries, so vacuuming must not become rarer as finished jobs accumulate.
WITH (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 10000, vacuum_index_cleanup = on);
CREATE INDEX jobs_listed ON jobs (deployment, id);
CREATE INDEX jobs_due ON jobs (deployment, run_at, id) WHERE state = 'waiting';
CREATE INDEX jobs_waiting ON jobs (deployment, id) WHERE state = 'waiting';
CREATE INDEX jobs_running ON jobs (started_at) WHERE state = 'running';
CREATE INDEX jobs_finished ON jobs (finished_at) WHERE finished_at IS NOT NULL;

-- A row outlives its deployment, so that intervals also join when the name is deployed again.
CREATE TABLE schedules (
    deployment text PRIMARY KEY,
    state text NOT NULL CHECK (state IN ('active', 'paused', 'removed')),
    cron text NOT NULL,
    timezone text NOT NULL,
    start timestamptz,
    catchup text NOT NULL,
    -- The next interval that gets a job, and when to look at it.
    interval_start timestamptz NOT NULL,
    interval_end timestamptz NOT NULL,
    due_at timestamptz NOT NULL,
    has_run boolean NOT NULL,
    -- The job that must succeed before a sequential schedule continues.
    awaited_job bigint REFERENCES jobs ON DELETE SET NULL,
    -- Intervals that ended by this time may have run although they have no job.
    forgotten_until timestamptz
);
CREATE INDEX ON schedules (due_at) WHERE state = 'active';
CREATE INDEX ON schedules (awaited_job);

CREATE FUNCTION announce_job() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    PERFORM pg_notify('nilas', 'jobs');
    IF NEW.state <> 'waiting' THEN
        PERFORM pg_notify('nilas', 'finished:' || NEW.trigger);
        IF NEW.trigger = 'cron' THEN
            PERFORM pg_notify('nilas', 'schedules');
        END IF;
    END IF;
    RETURN NULL;
END $$;
CREATE TRIGGER announce AFTER INSERT OR UPDATE OF state ON jobs
    FOR EACH ROW WHEN (NEW.state <> 'running') EXECUTE FUNCTION announce_job();

-- Adds all of the jobs or none. Returns a row for each, or one row with a refusal, which unlike an
-- exception leaves the caller's transaction usable.
--
-- A queue's statistics are always out of date, so this function and `dispatch` rule out the plans
-- that are fast only while it is short.
CREATE FUNCTION enqueue(
    target text, kind text, identities text[], events text[],
    starts timestamptz[], ends timestamptz[], waiting_max bigint
) RETURNS TABLE (job bigint, is_new boolean, refusal text) LANGUAGE plpgsql
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_sort = off SET jit = off
SET plan_cache_mode = force_generic_plan AS $$
DECLARE
    given record;
    added bigint;
BEGIN
    IF NOT EXISTS (SELECT FROM deployments WHERE name = target) THEN
        refusal := 'unknown';
        RETURN NEXT;
        RETURN;
    END IF;
    -- The range of IDs bounds the number of waiting jobs, so they are seldom counted.
    IF (SELECT id FROM jobs ORDER BY id DESC LIMIT 1) + cardinality(identities) >= waiting_max
        + (SELECT id FROM jobs WHERE deployment = target AND state = 'waiting' ORDER BY id LIMIT 1)
    THEN
        SELECT count(*) INTO added FROM unnest(identities) AS wanted
            WHERE (SELECT id FROM jobs WHERE identity = wanted AND deployment = target) IS NULL;
        IF added > 0 AND added + (SELECT count(*) FROM jobs WHERE deployment = target AND state = 'waiting') > waiting_max THEN
            refusal := 'full';
            RETURN NEXT;
            RETURN;
        END IF;
    END IF;
    FOR given IN SELECT * FROM unnest(identities, events, starts, ends) AS _ (identity, event, since, until) LOOP
        INSERT INTO jobs (deployment, identity, trigger, event, interval_start, interval_end)
            VALUES (target, given.identity, kind, given.event, given.since, given.until)
            ON CONFLICT (identity, deployment) DO NOTHING RETURNING id INTO job;
        is_new := FOUND;
        IF NOT is_new THEN
            SELECT id INTO STRICT job FROM jobs WHERE identity = given.identity AND deployment = target;
        END IF;
        RETURN NEXT;
    END LOOP;
END $$;

-- Stores the result of an attempt. Returns the job's new state, or NULL if the generation is not live.
-- `outcome` is 'succeeded', 'failed', 'fatal' (no retry) or 'stopped' (not the program's fault).
CREATE FUNCTION end_attempt(job bigint, claimed bigint, outcome text, message text) RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    stored record;
    next_state text;
BEGIN
    SELECT deployment, state, generation, failures, is_cancelling INTO stored FROM jobs WHERE id = job FOR NO KEY UPDATE;
    IF NOT FOUND OR stored.state <> 'running' OR stored.generation <> claimed THEN
        RETURN NULL;
    END IF;
    next_state := CASE
        WHEN outcome = 'succeeded' THEN 'succeeded'
        WHEN stored.is_cancelling THEN 'cancelled'
        WHEN outcome = 'stopped' THEN 'waiting'
        WHEN outcome = 'failed' AND stored.failures + 1 < (SELECT attempts FROM deployments WHERE name = stored.deployment)
            THEN 'waiting'
        ELSE 'failed'
    END;
    UPDATE jobs SET
        state = next_state, lease_until = NULL, is_cancelling = false, error = message,
        failures = failures + (outcome IN ('failed', 'fatal'))::integer,
        finished_at = CASE WHEN next_state <> 'waiting' THEN clock_timestamp() END,
        -- 1 s, 4 s, 16 s and so on up to an hour, less up to a quarter so that retries spread out.
        run_at = CASE WHEN next_state = 'waiting' AND outcome = 'failed'
            THEN now() + make_interval(secs => least(4 ^ least(failures, 6), 3600) * (1 - random() / 4))
            ELSE run_at END
    WHERE id = job;
    RETURN next_state;
END $$;

-- Stores results, ends expired leases and claims up to `slots` jobs, so that all share one commit.
-- Deployments take turns in the order of their names, starting after `previous`.
--
-- Returns a row for each job whose state changed, and last a row without a job that says how long
-- the caller may sleep unless it is notified.
CREATE FUNCTION dispatch(
    ended bigint[], generations bigint[], outcomes text[], messages text[],
    slots integer, previous text, lease_seconds float8
) RETURNS TABLE (
    id bigint, state text, deployment text, generation bigint, identity text, event text,
    revision bigint, record jsonb, sleep_seconds float8
) LANGUAGE plpgsql
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_sort = off SET jit = off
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
        state := end_attempt(id, generation, 'failed', 'the lease expired: the platform that ran the job stopped, or lost Postgres');
        RETURN NEXT;
    END LOOP;

    -- One index lookup for each deployment with waiting jobs, however many it has.
    WHILE slots > 0 LOOP
        SELECT deployment, run_at INTO turn, due_at FROM jobs
            WHERE state = 'waiting' AND deployment > turn ORDER BY deployment, run_at LIMIT 1;
        EXIT WHEN has_wrapped AND (turn IS NULL OR turn > previous);
        IF turn IS NULL THEN
            turn := '';
            has_wrapped := true;
            CONTINUE;
        END IF;
        SELECT * INTO settings FROM deployments WHERE name = turn;
        IF NOT FOUND THEN
            -- These were added while the deployment was being removed.
            UPDATE jobs SET state = 'cancelled', finished_at = now()
                WHERE deployment = turn AND state = 'waiting' AND NOT EXISTS (SELECT FROM deployments WHERE name = turn);
            CONTINUE;
        END IF;
        CONTINUE WHEN settings.paused;
        -- Only the holder of this lock claims for the deployment, so the count below cannot rise meanwhile.
        IF due_at > clock_timestamp() OR NOT pg_try_advisory_xact_lock(hashtext('nilas claim'), hashtext(turn)) THEN
            wake_at := least(wake_at, greatest(due_at, soon));
            CONTINUE;
        END IF;
        SELECT least(slots, settings.concurrency - count(*) FILTER (WHERE deployment = turn)) INTO room
            FROM jobs WHERE state = 'running';
        CONTINUE WHEN room <= 0;
        due_at := clock_timestamp();
        FOR candidate IN
            SELECT id FROM jobs WHERE state = 'waiting' AND deployment = turn AND run_at <= due_at
            ORDER BY run_at, id LIMIT room FOR NO KEY UPDATE SKIP LOCKED
        LOOP
            RETURN QUERY UPDATE jobs SET
                state = 'running', generation = generation + 1, revision = settings.revision,
                lease_until = clock_timestamp() + make_interval(secs => lease_seconds),
                started_at = clock_timestamp(), first_started_at = coalesce(first_started_at, now())
            WHERE id = candidate
            RETURNING id, state, deployment, generation, identity, event, revision, settings.record, NULL::float8;
            slots := slots - 1;
            room := room - 1;
        END LOOP;
        IF room > 0 THEN
            wake_at := least(wake_at, (
                SELECT greatest(run_at, soon) FROM jobs WHERE state = 'waiting' AND deployment = turn ORDER BY run_at LIMIT 1
            ));
        END IF;
    END LOOP;

    -- Claims are not announced. Leases are read last, so a job that another process has just claimed is
    -- seen either as waiting above or as running here.
    wake_at := least(wake_at, (SELECT min(greatest(lease_until, soon)) FROM jobs WHERE state = 'running'));
    id := NULL;
    sleep_seconds := extract(epoch FROM wake_at - clock_timestamp());
    RETURN NEXT;
END $$;
