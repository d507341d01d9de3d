-- Queues, the change feed, and deployments' state. See src/workers/queues.rs and src/workers/feed.rs.

CREATE TABLE queues (
    name text PRIMARY KEY,
    last_offset bigint NOT NULL DEFAULT 0
);

CREATE TABLE queue_messages (
    queue text NOT NULL,
    "offset" bigint NOT NULL,
    sent_at timestamptz NOT NULL,
    -- JSON. The type jsonb would refuse \u0000 and rewrite numbers.
    body text NOT NULL,
    -- The first message of a request holds its Idempotency-Key, and a digest of all its messages.
    key text,
    digest bytea,
    PRIMARY KEY (queue, "offset")
);
CREATE UNIQUE INDEX ON queue_messages (queue, key) WHERE key IS NOT NULL;
CREATE INDEX ON queue_messages (sent_at);

CREATE VIEW queue_bounds AS SELECT name, last_offset,
    coalesce((SELECT min("offset") FROM queue_messages WHERE queue = name), last_offset + 1) AS first_offset
FROM queues;

CREATE TABLE queue_grants (
    deployment text NOT NULL,
    queue text NOT NULL REFERENCES queues,
    PRIMARY KEY (deployment, queue)
);

-- Consumers that call `receive`.
CREATE TABLE queue_groups (
    queue text NOT NULL REFERENCES queues,
    name text NOT NULL,
    -- The last offset that was acknowledged.
    position bigint NOT NULL,
    -- The batch that has been delivered since, if any.
    batch_end bigint,
    receipt text,
    lease_until timestamptz,
    deliveries bigint NOT NULL DEFAULT 0,
    PRIMARY KEY (queue, name)
);

-- A row outlives its trigger, so that deploying it again repeats no message.
CREATE TABLE queue_triggers (
    deployment text NOT NULL,
    queue text NOT NULL REFERENCES queues,
    is_deployed boolean NOT NULL,
    batch bigint NOT NULL,
    -- The last offset that was put into a job, and that job.
    position bigint NOT NULL,
    job bigint,
    PRIMARY KEY (deployment, queue)
);

CREATE VIEW due_queue_triggers AS SELECT due.*, last_offset
FROM queue_triggers AS due JOIN queues ON queues.name = queue
WHERE is_deployed AND position < last_offset
    AND NOT (SELECT paused FROM deployments WHERE name = due.deployment)
    AND coalesce((SELECT state NOT IN ('waiting', 'running') FROM jobs WHERE id = job), true);

-- One row, which every writer of the feed locks.
CREATE TABLE feed (
    last_seq bigint NOT NULL,
    started_at timestamptz NOT NULL
);
INSERT INTO feed VALUES (0, now());

CREATE TABLE feed_entries (
    seq bigint PRIMARY KEY,
    table_name text NOT NULL,
    -- Decides who may read the entry.
    location text NOT NULL,
    recorded_at timestamptz NOT NULL DEFAULT clock_timestamp(),
    -- JSON, as it is sent.
    entry text NOT NULL
);
CREATE INDEX ON feed_entries (recorded_at);

-- The last snapshot that was recorded for each table under each name.
CREATE TABLE feed_positions (
    -- Replaced with each snapshot, so the highest is the latest of its name or UUID.
    revision bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    catalog text NOT NULL,
    table_name text NOT NULL,
    uuid text NOT NULL,
    location text NOT NULL,
    snapshot_id bigint NOT NULL,
    sequence_number bigint NOT NULL,
    timestamp_ms bigint NOT NULL,
    -- Rises at each reset, and is part of the events' IDs.
    epoch bigint NOT NULL,
    dropped_at timestamptz
);
CREATE INDEX ON feed_positions USING hash (table_name);
CREATE INDEX ON feed_positions USING hash (uuid);
CREATE INDEX ON feed_positions (dropped_at) WHERE dropped_at IS NOT NULL;

CREATE TABLE state_values (
    deployment text NOT NULL,
    key text NOT NULL,
    -- Never used twice, also after the key was deleted.
    version bigint GENERATED ALWAYS AS IDENTITY,
    value text NOT NULL,
    PRIMARY KEY (deployment, key)
);
