-- The logs of runs, and the progress of background maintenance.

CREATE TABLE run_logs (
    -- Rows become visible in this order, because their writers hold a lock.
    seq bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    time timestamptz NOT NULL,
    deployment text NOT NULL,
    run bigint NOT NULL,
    attempt bigint NOT NULL,
    -- Counted within the attempt, so that repeating an insert adds nothing.
    line bigint NOT NULL,
    kind text NOT NULL,
    message text NOT NULL,
    UNIQUE (run, attempt, line)
);
CREATE INDEX ON run_logs (deployment, seq);

-- One row. Entries up to exported_seq are in nilas_sys.logs, and those up to batch_seq are on their way under batch_key.
CREATE TABLE log_export (
    exported_seq bigint NOT NULL,
    batch_seq bigint NOT NULL,
    batch_key text NOT NULL
);
INSERT INTO log_export VALUES (0, 0, '');

-- One row: when the tables are next compacted.
CREATE TABLE upkeep (due_at timestamptz NOT NULL);
INSERT INTO upkeep VALUES (now() + interval '1 day');

-- The tables of checks in progress, so that they are dropped even after a crash.
CREATE TABLE scratch_tables (
    name text PRIMARY KEY,
    created_at timestamptz NOT NULL DEFAULT now()
);
